# shellcheck shell=bash
# What the scripts need to know about a built program, which may be for another processor. They source this file.

# machine_of PROGRAM: prints x86_64 or aarch64.
machine_of() {
    case $(LC_ALL=C readelf --file-header "$1") in
        *"Machine:"*X86-64*) echo x86_64 ;;
        *"Machine:"*AArch64*) echo aarch64 ;;
        *) echo "$1 is no program for x86-64 or arm64" >&2 && return 1 ;;
    esac
}

# run_program PROGRAM ARGUMENTS...
run_program() {
    (exec_program "$@")
}

# exec_program PROGRAM ARGUMENTS...: replaces this shell. A program for another processor runs under qemu.
exec_program() {
    local machine
    machine=$(machine_of "$1") || exit
    if [ "$machine" = "$(uname -m)" ]; then
        exec "$@"
    fi
    if ! command -v "qemu-$machine" >/dev/null; then
        echo "$1 needs qemu-$machine here. Run: .ci/setup --release" >&2
        exit 1
    fi
    exec "qemu-$machine" -L "/usr/$machine-linux-gnu" "$@"
}

# version_of PROGRAM: prints a version such as 1.2.3.
version_of() {
    run_program "$1" --version | cut -d' ' -f2
}
