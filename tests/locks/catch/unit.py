"""`unit.py SETTING… -- COMMAND…` runs a command under the seccomp filters that systemd makes of these settings."""

import ctypes
import errno
import os
import socket
import subprocess
import sys

SECCOMP = ctypes.CDLL("libseccomp.so.2")
SECCOMP.seccomp_init.restype = ctypes.c_void_p
ALLOW = 0x7FFF0000
FAIL = 0x00050000
KILL = 0x80000000
EQUALS = 4


class Comparison(ctypes.Structure):
    _fields_ = (("argument", ctypes.c_uint), ("test", ctypes.c_int), ("value", ctypes.c_uint64), ("unused", ctypes.c_uint64))


def calls(name):
    if not name.startswith("@"):
        return {name}
    [group] = [group for group in GROUPS if group.split()[:1] == [name]]
    members = [line.strip() for line in group.splitlines()[1:]]
    return {call for member in members if not member.startswith("#") for call in calls(member)}


def load(default, rules):
    context = ctypes.c_void_p(SECCOMP.seccomp_init(default))
    for action, name, comparison in rules:
        number = SECCOMP.seccomp_syscall_resolve_name(name.encode())
        # Calls of other architectures have negative numbers.
        if number >= 0:
            assert SECCOMP.seccomp_rule_add_array(context, action, number, int(bool(comparison)), comparison) == 0
    assert SECCOMP.seccomp_load(context) == 0


def restrict_families(names):
    others = set(range(64)) - {getattr(socket, name) for name in names}
    load(ALLOW, [(FAIL | errno.EAFNOSUPPORT, "socket", ctypes.pointer(Comparison(0, EQUALS, family))) for family in others])


def apply(settings):
    allowed = set()
    otherwise = KILL
    for key, value in (setting.split("=") for setting in settings):
        if key == "RestrictAddressFamilies":
            restrict_families(value.split())
        elif key == "SystemCallErrorNumber":
            otherwise = FAIL | getattr(errno, value)
        else:
            assert key == "SystemCallFilter", key
            named = {call for name in value.lstrip("~").split() for call in calls(name)}
            allowed = allowed - named if value.startswith("~") else allowed | named
    if allowed:
        load(otherwise, [(ALLOW, call, None) for call in allowed])


GROUPS = subprocess.run(["systemd-analyze", "syscall-filter"], capture_output=True, text=True, check=True).stdout.split("\n\n")
END = sys.argv.index("--")
apply(sys.argv[1:END])
os.execvp(sys.argv[END + 1], sys.argv[END + 1 :])
