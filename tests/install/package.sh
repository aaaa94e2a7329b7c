# shellcheck shell=bash
# Installs an archive or a Debian package below a folder. The program is then FOLDER/bin/fencegate.
# Source this after packaging/program.sh and refusal.sh.

# install_archive FILE FOLDER
install_archive() {
    mkdir -p "$2"/{bin,unpacked}
    tar -xf "$1" -C "$2/unpacked"
    install "$2"/unpacked/fencegate-*/fencegate "$2/bin/"
    check_documents "$2"/unpacked/fencegate-*
}

# install_deb FILE FOLDER
install_deb() {
    local root=$2
    mkdir -p "$root"/{etc,var/lib/dpkg,var/log}
    ln -s usr/bin "$root/bin"
    # The package's scripts keep to the folder in DPKG_ROOT. Small images tell dpkg to leave out documents.
    PATH=$PATH:/usr/sbin:/sbin dpkg --root "$root" --log "$root/var/log/dpkg.log" --path-include '*' \
        --force-script-chrootless --force-not-root --force-depends --force-architecture --install "$1"
    expect "the package's version" "$(dpkg-deb --field "$1" Version)" "$(version_of "$root/bin/fencegate" | tr - '~')-1"
    expect "the package's architecture" "$(dpkg-deb --field "$1" Architecture)" \
        "$(machine_of "$root/bin/fencegate" | sed 's/x86_64/amd64/; s/aarch64/arm64/')"
    check_user "$root"
    grep -qx 'listeners:' "$root/etc/fencegate/fencegate.yaml" || fail "the package has made no configuration"
    [ -s "$root/etc/fencegate/admin.token" ] || fail "the package has made no admin token"
    check_documents "$root/usr/share/doc/fencegate"
}

check_user() {
    local user
    user=$(grep ^fencegate: "$1/etc/passwd" | cut -d: -f3) || fail "the package has made no user fencegate"
    if [ "$(id -u)" -eq 0 ]; then
        expect "the owner of the marks' folder" "$(stat -c %u "$1/var/lib/fencegate")" "$user"
    fi
}

check_documents() {
    expect "the broken links in the documents" "$(broken_links "$1")" ""
    grep -q '^tokio ' "$1/THIRD-PARTY-LICENSES.txt" || fail "$1 lacks the licences of the crates"
}

# Links to the source code don't count.
broken_links() {
    local page link
    { grep -roE --include='*.md' '\]\([^):# ]+[)#]' "$1" || echo "$1/README.md:](any link)"; } |
        grep -vE '\]\((.*\.rs.$|[./]*(src|tests|\.ci)/)' |
        while IFS=: read -r page link; do
            [ -e "${page%/*}/${link:2:-1}" ] || echo "${page#"$1"/}: ${link:2:-1}"
        done
}
