"""A proxy before PostgreSQL, as Neon has one: it insists on TLS, and finds the server by the name in the handshake.

If the file `allowed` exists, it refuses the addresses that are not in it, with Neon's words.

    proxy_by_name.py ADDRESS NAME SERVER
"""

import asyncio
import contextlib
import ssl
import struct
import sys
from pathlib import Path

ADDRESS, NAME, SERVER = sys.argv[1:]
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
TLS.load_cert_chain("proxy.crt", "proxy.key")
TLS.sni_callback = lambda session, name, _: setattr(session, "name", name)
ASKS_FOR_TLS = struct.pack("!II", 8, 80877103)


async def packet(reader):
    length = await reader.readexactly(4)
    return length + await reader.readexactly(int.from_bytes(length) - 4)


def refuse(writer, text):
    fields = b"SERROR\0CXX000\0M" + text.encode() + b"\0\0"
    writer.write(b"E" + struct.pack("!I", len(fields) + 4) + fields)


async def copy(reader, writer):
    with contextlib.closing(writer):
        while data := await reader.read(65536):
            writer.write(data)


async def serve(reader, writer):
    with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
        if await packet(reader) != ASKS_FOR_TLS:
            return refuse(writer, "connection is insecure (try using `sslmode=require`)")
        writer.write(b"S")
        await writer.start_tls(TLS)
        startup, client = await packet(reader), writer.get_extra_info("peername")[0]
        if getattr(writer.get_extra_info("ssl_object"), "name", None) != NAME:
            return refuse(writer, "Endpoint ID is not specified")
        if Path("allowed").exists() and client not in Path("allowed").read_text().split():
            return refuse(writer, f"This IP address {client} is not allowed to connect to this endpoint.")
        # The server has the proxy's certificate, so that a login can be bound to it.
        answers, questions = await asyncio.open_connection(SERVER, 5432)
        questions.write(ASKS_FOR_TLS)
        await answers.readexactly(1)
        inner = ssl.create_default_context(cafile="../ca.crt")
        await questions.start_tls(inner, server_hostname=NAME)
        questions.write(startup)
        await asyncio.gather(copy(reader, questions), copy(answers, writer))


async def main():
    await (await asyncio.start_server(serve, ADDRESS, 5432)).serve_forever()


asyncio.run(main())
