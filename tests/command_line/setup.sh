# shellcheck shell=bash
# A system for setup.rs in the present folder, which is also HOME. apt and dpkg see only this one, and need no root.

export APT_CONFIG=$PWD/apt.conf DPKG_ROOT=$PWD/root DPKG_ADMINDIR=$PWD/root/var/lib/dpkg
export DPKG_FORCE=not-root,script-chrootless PATH=$PWD/bin:$PATH:/usr/sbin:/sbin
umask 022

make_system() {
    mkdir -p bin mirror root/etc/apt/{apt.conf,preferences}.d root/var/{lib/dpkg,lib/apt/lists,cache/apt/archives,log/apt}
    echo "log /dev/null" >.dpkg.cfg
    touch root/var/lib/dpkg/status
    echo "deb [trusted=yes] \"copy:$PWD/mirror\" ./" >root/etc/apt/sources.list
    cat >apt.conf <<END
Dir "$DPKG_ROOT";
APT::Sandbox::User root;
DPkg::Options { "--root=$DPKG_ROOT"; "--log=/dev/null"; };
END
    # Each user is an ordinary one here, whose sudo gives no rights.
    printf '#!/bin/sh\necho 4242\n' >bin/id
    cat >bin/sudo <<'END'
#!/bin/sh
[ "$1" != -p ] || shift 2
exec "$@"
END
    chmod +x bin/*
}

# package NAME VERSION [FIELD]: puts a package on the mirror.
package() {
    local file=$1_$2.deb
    install -d -m 00755 files/DEBIAN
    printf '%s\n' "Package: $1" "Version: $2" "Architecture: all" "Maintainer: test" "Description: test" "${@:3}" >files/DEBIAN/control
    dpkg-deb --root-owner-group -Znone --build files "mirror/$file"
    cat files/DEBIAN/control - >>mirror/Packages <<END
Filename: ./$file
Size: $(stat -c %s "mirror/$file")
SHA256: $(sha256sum <"mirror/$file" | cut -d ' ' -f 1)

END
    rm -r files
}

# Like `package`, with a unit that it enables. It starts nothing, but notes which program would do that.
service() {
    mkdir -p files/DEBIAN files/usr/lib/systemd/system
    printf '[Service]\nExecStart=/bin/true\n[Install]\nWantedBy=multi-user.target\n' >"files/usr/lib/systemd/system/$1.service"
    cat >files/DEBIAN/postinst <<END
#!/bin/sh -e
! deb-systemd-helper --quiet was-enabled $1.service || deb-systemd-helper enable $1.service
command -v deb-systemd-invoke >"\$DPKG_ROOT/starter"
END
    chmod +x files/DEBIAN/postinst
    package "$@"
}

# have NAME VERSION: installs it as its user would.
have() {
    dpkg --root "$DPKG_ROOT" --install "mirror/$1_$2.deb"
}
