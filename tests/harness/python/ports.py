"""Ports that belong to one run. For a shell script, `python3 ports.py COUNT` prints some."""

import socket
import sys

_KEPT: list[socket.socket] = []


def free_port() -> int:
    """A socket stays bound to the port, so the system gives it to no other test. A server can listen with SO_REUSEADDR."""
    keeper = socket.socket()
    keeper.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    keeper.bind(("127.0.0.1", 0))
    _KEPT.append(keeper)
    return int(keeper.getsockname()[1])


if __name__ == "__main__":
    ports = [free_port() for _ in range(int(sys.argv[1]))]
    for port in ports:
        # The bound socket ends with this process. A closed connection keeps the port for another minute.
        with socket.create_server(("127.0.0.1", port)) as server, socket.create_connection(server.getsockname()):
            server.accept()[0].close()
    print(*ports)
