"""Becomes a container's program, inside new namespaces for mounts and processes. Its argument is a plan in JSON.

The image is this machine's /usr, without /usr/local, and the files that the plan lays over it.
"""

import ctypes
import json
import os
import socket
import sys

LIBC = ctypes.CDLL(None, use_errno=True)
READ_ONLY, REMOUNT, BIND, RECURSIVE = 1, 32, 4096, 16384
# A remount in a user namespace must keep nosuid, nodev and noexec.
KEPT = 2 | 4 | 8
NEW_USER_NAMESPACE, NO_NEW_PRIVILEGES = 0x10000000, 38


def succeed(result, what):
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), what)


def mount(source, target, kind="", flags=0, options=""):
    succeed(LIBC.mount(source.encode(), target.encode(), kind.encode(), flags, options.encode()), target)


def protect(target):
    mount("", target, flags=REMOUNT | BIND | READ_ONLY | os.statvfs(target).f_flag & KEPT)


def bind(source, target, is_read_only):
    os.makedirs(target if os.path.isdir(source) else os.path.dirname(target), exist_ok=True)
    if not os.path.exists(target):
        os.mknod(target)
    mount(source, target, flags=BIND | RECURSIVE)
    if is_read_only:
        protect(target)


def furnish(root, plan):
    mount("image", root, "tmpfs", options="mode=755")
    for name in ("/usr", "/bin", "/lib", "/lib64", "/dev"):
        if os.path.islink(name):
            os.symlink(os.readlink(name), root + name)
        elif os.path.exists(name):
            bind(name, root + name, name != "/dev")
    mount("local", f"{root}/usr/local", "tmpfs", options="mode=755")
    for name in ("/proc", "/tmp", "/run", "/var"):
        os.mkdir(root + name)
    os.symlink("../run", f"{root}/var/run")
    mount("proc", f"{root}/proc", "proc")
    for source, target, is_read_only in plan["mounts"]:
        bind(source, root + target, is_read_only)
    if plan["is_read_only"]:
        protect(root)


def become(root, plan):
    user, group = plan["user"], plan["group"]
    if not plan["has_users"]:
        succeed(LIBC.unshare(NEW_USER_NAMESPACE), "a user namespace")
        for name, text in {"setgroups": "deny", "uid_map": f"{user} 0 1", "gid_map": f"{group} 0 1"}.items():
            with open(f"/proc/self/{name}", "w") as file:
                file.write(text)
    os.chroot(root)
    os.chdir("/")
    if plan["has_users"]:
        os.setgroups(plan["groups"])
        os.setgid(group)
        os.setuid(user)
    succeed(LIBC.prctl(NO_NEW_PRIVILEGES, 1, 0, 0, 0), "no new privileges")


def main(plan):
    os.umask(0o022)
    socket.sethostname(plan["env"]["HOSTNAME"])
    furnish(plan["root"], plan)
    become(plan["root"], plan)
    os.execvpe(plan["command"][0], plan["command"], plan["env"])


main(json.loads(sys.argv[1]))
