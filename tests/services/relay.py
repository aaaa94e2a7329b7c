"""Stands between a service and its servers. To a server, a message that is held back looks like a paused worker."""

import socket
import threading
from contextlib import contextmanager, suppress

# Redisson sends this on its idle connections. It belongs to no request.
PING = b"*1\r\n$4\r\nPING\r\n"


class Relay:
    def __init__(self, stack):
        self.stack = stack
        self.before_message = None

    @contextmanager
    def calling(self, before_message):
        """Each message of the service waits until this function has returned."""
        self.before_message = before_message
        try:
            yield
        finally:
            self.before_message = None

    def port_for(self, server_port):
        listener = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.stack.callback(listener.shutdown, socket.SHUT_RDWR)
        spawn(self.accept, listener, server_port)
        return listener.getsockname()[1]

    def accept(self, listener, server_port):
        with suppress(OSError):
            while True:
                spawn(self.serve, listener.accept()[0], server_port)

    def serve(self, client, server_port):
        with client, socket.create_connection(("127.0.0.1", server_port)) as server:
            answers = spawn(forward, server, client, lambda _: None)
            forward(client, server, self.notice)
            answers.join()

    def notice(self, message):
        if (before_message := self.before_message) and message != PING:
            before_message(message)


def forward(source, target, notice):
    with suppress(OSError):
        target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while message := source.recv(65536):
            notice(message)
            target.sendall(message)
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def spawn(function, *arguments):
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
