"""The client of MariaDB 11.4 or newer, which insists on TLS: mariadb_11.py INSTALLED_PROGRAMS OPTION…

On a system with an older one, this calls the library of the newer client in the same way, and maps the text by which `hold`
knows that client. Without both, the exit code is 77.
"""

import argparse
import ctypes
import mmap
import os
import subprocess
import sys
import tempfile
from pathlib import Path

LIBRARY = Path(sys.argv[1], "mariadb-connector-c/lib/mariadb/libmariadb.so.3")
# From `enum mysql_option`.
PROTOCOL, VERIFY_CERTIFICATE, PLUGIN, AUTHORITY, USE_TLS = 9, 21, 23, 27, 38
TCP = 1


def system_client_insists():
    settings = subprocess.check_output(["mariadb", "--no-defaults", "--help"], text=True)
    return ["ssl-verify-server-cert", "TRUE"] in map(str.split, settings.splitlines())


def call_library(words):
    parser = argparse.ArgumentParser(add_help=False)
    for option in ["-h", "-P", "-u", "-p", "-e", "--ssl-ca", "--default-auth"]:
        parser.add_argument(option, type=str.encode)
    parser.add_argument("--skip-ssl", action="store_true")
    parser.add_argument("--version", action="version", version=str(LIBRARY))
    given = parser.parse_args(words)

    library = ctypes.CDLL(LIBRARY)
    library.mysql_init.restype = library.mysql_store_result.restype = ctypes.POINTER(ctypes.c_byte)
    library.mysql_fetch_row.restype = ctypes.POINTER(ctypes.c_char_p)
    library.mysql_error.restype = ctypes.c_char_p
    session = library.mysql_init(None)
    for option in [VERIFY_CERTIFICATE, USE_TLS]:
        library.mysql_options(session, option, ctypes.byref(ctypes.c_bool(not given.skip_ssl)))
    library.mysql_options(session, PROTOCOL, ctypes.byref(ctypes.c_uint(TCP)))
    library.mysql_options(session, AUTHORITY, given.ssl_ca)
    library.mysql_options(session, PLUGIN, given.default_auth)
    library.mysql_real_connect(session, given.h, given.u, given.p, None, int(given.P), None, ctypes.c_ulong(0))
    if library.mysql_errno(session) or library.mysql_query(session, given.e):
        sys.exit(f"ERROR {library.mysql_errno(session)}: {library.mysql_error(session).decode()}")
    rows = library.mysql_store_result(session)
    while rows and (row := library.mysql_fetch_row(rows)):
        print(row[0].decode())
    library.mysql_close(session)


if system_client_insists():
    os.execvp("mariadb", ["mariadb", "--no-defaults", "-N", *sys.argv[2:]])
if not LIBRARY.exists():
    sys.exit(77)
with tempfile.NamedTemporaryFile(prefix="mariadb-", dir=sys.argv[1], buffering=0) as program:
    program.write(b"Server certificate fingerprint")
    with mmap.mmap(program.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_EXEC):
        call_library(sys.argv[2:])
