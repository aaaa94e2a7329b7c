"""The loads for Redis, and for plain TCP with Redis behind it. They need no driver, which would be slower than the gate."""

import socket
from contextlib import closing

from client import TOKEN, Client
from servers import PATIENCE


class Connection:
    def __init__(self, port: int, first_line: str = "") -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(first_line.encode())
        self.replies = self.socket.makefile("rb")

    def close(self) -> None:
        self.replies.close()
        self.socket.close()

    def ask(self, *commands: str) -> None:
        """Sends the commands in one piece. None of them may fail."""
        self.socket.sendall("".join(map(encode, commands)).encode())
        left = len(commands)
        while left > 0:
            line = self.replies.readline()
            left -= 1
            if line[:1] in (b"", b"-"):
                raise RuntimeError(f"{commands[0][:80]} and what follows has got {line!r}")
            if line[:1] == b"*":
                left += max(0, int(line[1:]))
            elif line[:1] == b"$" and line[1:2] != b"-":
                self.replies.read(int(line[1:]) + 2)


def encode(command: str) -> str:
    words = command.split()
    return f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)


def any_command(client: Client) -> str:
    user, visit, text = client.dice.randrange(40), client.dice.randrange(300), client.text()
    return client.dice.choice(
        [
            f"SET visit.{visit} {text}",
            f"SET visit.{visit} {visit} EX 600",
            f"GET visit.{visit}",
            f"MGET visit.{visit} visit.{user}",
            f"DEL visit.{visit}",
            f"HSET cart:{user}:items sku-{visit % 9} {text}",
            f"HGET cart:{user}:items sku-{visit % 9}",
            f"INCRBY cart:{user}:total {visit}",
            f"EXPIRE cart:{user}:total 900",
            f"SADD queue-mail {visit}",
        ]
    )


def single(client: Client) -> None:
    with closing(Connection(client.port)) as connection:
        connection.ask(f"CLIENT SETNAME shop,fencing-token={TOKEN}")
        for _ in range(client.steps):
            connection.ask(any_command(client))


def pipelines(client: Client) -> None:
    with closing(Connection(client.port)) as connection:
        connection.ask(f"FENCE {TOKEN}")
        for step in range(client.steps):
            commands = [any_command(client) for _ in range(client.dice.choice([3, 7, 12, 25, 50]))]
            connection.ask(*(["MULTI", *commands, "EXEC"] if step % 10 == 0 else commands))


def loads(client: Client) -> None:
    """Long pipelines, whose commands can share their flights."""
    with closing(Connection(client.port)) as connection:
        connection.ask(f"FENCE {TOKEN}")
        for _ in range(client.steps):
            commands = [any_command(client) for _ in range(20)]
            connection.ask(*(command for command in commands for _ in range(client.dice.randrange(1, 90))))


def transactions(client: Client) -> None:
    """Most go alone, and some in a pipeline."""
    with closing(Connection(client.port)) as connection:
        commands: list[str] = []
        for order, token in client.orders():
            writes = [f"HSET invoice:{order}:head state sent", f"RPUSH invoice:{order}:log {token}"]
            commands += ["MULTI", f"FENCE {token}", *writes[: client.dice.choice([1, 2])], "EXEC"]
            if client.dice.random() < 0.75:
                connection.ask(*commands)
                commands.clear()


def streams(client: Client) -> None:
    with closing(Connection(client.port, f"FENCE stream/{client.number} {TOKEN}\n")) as connection:
        for step in range(client.steps):
            text = "t" * (900_000 if step % 50 == 0 else client.size())
            connection.ask(f"SET blob-{client.number} {text}")
            connection.ask(f"GET blob-{client.number}")
