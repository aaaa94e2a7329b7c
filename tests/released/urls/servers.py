"""Stubs that note how a client arrives: the port, TLS, its certificate, its login and its place. They refuse each login."""

import base64
import contextlib
import hashlib
import re
import socket
import socketserver
import ssl
import struct
import subprocess
import threading


def make_certificates():
    """The server's is only for `localhost`. `other.crt` is an authority that has issued nothing."""
    new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    issued = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost"
    for name, more in [("ca", "-addext keyUsage=keyCertSign"), ("other", ""), ("server", issued), ("job", issued)]:
        subprocess.run(f"{new} {more} -subj /CN={name} -keyout {name}.key -out {name}.crt".split(), check=True, capture_output=True)


class Stub(socketserver.BaseRequestHandler):
    @classmethod
    def start(cls):
        cls.seen = set()
        cls.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile="ca.crt")
        cls.tls.load_cert_chain("server.crt", "server.key")
        cls.tls.verify_mode = ssl.CERT_OPTIONAL
        for port in cls.ports:
            server = socketserver.ThreadingTCPServer(("", port), cls)
            server.daemon_threads = True
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def handle(self):
        self.way = str(self.server.server_address[1])
        with contextlib.suppress(OSError, EOFError):
            self.talk()

    def note(self, text):
        """Call it before the answer, so that the client can't end first."""
        self.seen.add(f"{self.way} {text}".strip())

    def secure(self):
        self.request = self.tls.wrap_socket(self.request, server_side=True)
        self.way += " mtls" if self.request.getpeercert() else " tls"

    def secure_if_begun(self):
        if self.request.recv(1, socket.MSG_PEEK) == b"\x16":
            self.secure()

    def read(self, count):
        data = b""
        while len(data) < count:
            if not (more := self.request.recv(count - len(data))):
                raise EOFError
            data += more
        return data

    def line(self):
        data = b""
        while not data.endswith(b"\n"):
            data += self.read(1)
        return data.decode().strip()


class Http(Stub):
    ports = (80, 443, 81)

    def talk(self):
        self.secure_if_begun()
        folder = re.sub(r"/?(fencegate[-_].*)?$", "", self.line().split()[1])
        fields = {name.lower(): value for name, value in (line.split(": ", 1) for line in iter(self.line, ""))}
        kind, _, login = fields.get("authorization", "").partition(" ")
        self.note(f"{fields['host'].lower()}{folder} {base64.b64decode(login).decode() if kind == 'Basic' else login}")
        self.request.sendall(b"HTTP/1.1 401 No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")


class Redis(Stub):
    ports = (6379, 6380, 26379)

    def talk(self):
        self.secure_if_begun()
        while True:
            words = [self.read(int(self.line()[1:]) + 2)[:-2].decode() for _ in range(int(self.line()[1:]))]
            self.note(" ".join(words) if words[0] in ("AUTH", "SELECT") else "")
            self.request.sendall(b"-WRONGPASS no\r\n" if words[0] == "AUTH" else b"-NOAUTH no\r\n")


class Postgres(Stub):
    ports = (5432, 5433)

    def body(self):
        return self.read(int.from_bytes(self.read(4), "big") - 4)

    def talk(self):
        if len(startup := self.body()) == 4:
            self.request.sendall(b"S")
            self.secure()
            startup = self.body()
        words = startup[4:].decode().split("\0")
        given = dict(zip(words[::2], words[1::2], strict=False))
        # `init` also tries these two, whatever the URL is.
        if given.get("database") not in ("postgres", "template1"):
            self.note(f"{given['user']}/{given.get('database', '')}")
        self.request.sendall(struct.pack("!cii", b"R", 8, 3))
        if self.read(1) == b"p":
            self.note(f"password={self.body()[:-1].decode()}")
        error = b"SFATAL\0C28P01\0Mno\0\0"
        self.request.sendall(struct.pack("!ci", b"E", len(error) + 4) + error)


class Mysql(Stub):
    ports = (3306, 3307)
    NONCE = b"n" * 20

    def packet(self):
        head = self.read(4)
        self.sequence = head[3] + 1
        return self.read(int.from_bytes(head[:3], "little"))

    def send(self, payload):
        self.request.sendall(len(payload).to_bytes(3, "little") + bytes([self.sequence]) + payload)

    def talk(self):
        self.sequence = 0
        middle = struct.pack("<I8sxHBHHB10x12sx", 1, self.NONCE, 0xAA0F, 45, 2, 0x0018, 21, self.NONCE)
        self.send(b"\n8.0.0\0" + middle + b"mysql_native_password\0")
        if len(login := self.packet()) == 32:
            self.secure()
            login = self.packet()
        user, rest = login[32:].split(b"\0", 1)
        proof, rest = rest[1 : 1 + rest[0]], rest[1 + rest[0] :]
        database = rest.split(b"\0")[0].decode() if login[0] & 8 else ""
        password = "".join(f":{word}" for word in ["pw", "p/w", "variable", "filed"] if self.scrambled(word) == proof)
        # Each question has a random end, which says nothing of the URL.
        name = re.sub(r"(?<=^fencegate_question)_[0-9a-f]{8}$", "", user.decode())
        self.note(f"{name}{password}/{database}")
        self.send(b"\xff\x15\x04#28000no")

    def scrambled(self, password):
        once = hashlib.sha1(password.encode()).digest()
        mask = hashlib.sha1(self.NONCE + hashlib.sha1(once).digest()).digest()
        return bytes(one ^ other for one, other in zip(once, mask, strict=True))


class Tcp(Stub):
    ports = (7000, 7001)

    def talk(self):
        self.note(self.line())
