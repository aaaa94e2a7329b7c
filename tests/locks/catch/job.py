"""A job for `hold --catch`. `job.py WAY PORT` connects in one way, and writes the way's name."""

import asyncio
import concurrent.futures
import ctypes
import errno
import os
import re
import select
import socket
import sys

WAY, PORT = sys.argv[1], int(sys.argv[2])
STORE = ("127.0.0.1", PORT)
KNOWS_PEERS = [int(part) for part in re.findall(r"\d+", os.uname().release)[:2]] >= [5, 19]


def write(session):
    with session:
        session.setblocking(True)
        session.sendall(WAY.encode())
        session.shutdown(socket.SHUT_WR)
        assert session.makefile("rb").read() == WAY.encode()


def plain():
    write(socket.create_connection(STORE))


def spellings():
    for host in ["0.0.0.0", "::ffff:127.0.0.1", "::ffff:0.0.0.0", "127.1"]:
        write(socket.create_connection((host, PORT)))


def threads():
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda _: plain(), range(40)))


def with_asyncio():
    session = socket.socket()
    session.setblocking(False)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(loop.sock_connect(session, STORE))
    write(session)


def prepared():
    """As Netty does: options, a local address and epoll come before connect."""
    session, poll = socket.socket(), select.epoll()
    session.setblocking(False)
    session.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    session.bind(("127.0.0.2", 0))
    poll.register(session, 0)
    assert session.connect_ex(STORE) == errno.EINPROGRESS
    poll.modify(session, select.EPOLLOUT)
    assert poll.poll(20) == [(session.fileno(), select.EPOLLOUT)]
    assert session.connect_ex(STORE) in (0, errno.EISCONN)
    assert session.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
    assert not session.get_inheritable()
    write(session)


def peer_again():
    session = socket.create_connection(STORE)
    assert session.getpeername() == STORE or not KNOWS_PEERS
    write(socket.create_connection(session.getpeername()))
    write(session)


def as_java():
    session = socket.create_connection(("::ffff:127.0.0.1", PORT))
    assert session.getpeername() == ("::ffff:127.0.0.1", PORT, 0, 0) or not KNOWS_PEERS
    write(socket.create_connection(session.getpeername()[:2]))
    write(session)


def without_waiting():
    with socket.create_connection(STORE) as session:
        session.sendall(WAY.encode())


def unseen_ways_are_closed():
    for send in ["sendto", "sendmsg"]:
        data = [b"direct"] if send == "sendto" else [[b"direct"], []]
        try:
            getattr(socket.socket(), send)(*data, socket.MSG_FASTOPEN, STORE)
            sys.exit(f"{send} has connected")
        except OSError as error:
            assert error.errno == errno.EOPNOTSUPP
    io_uring_setup = 425
    assert ctypes.CDLL(None, use_errno=True).syscall(io_uring_setup, 1, ctypes.create_string_buffer(120)) == -1
    assert ctypes.get_errno() == errno.ENOSYS


def others_are_unchanged():
    datagrams = socket.socket(type=socket.SOCK_DGRAM)
    datagrams.connect(STORE)
    assert datagrams.getpeername() == STORE
    for family, address in [(socket.AF_INET, ("127.0.0.9", 0)), (socket.AF_UNIX, "")]:
        server, client = socket.socket(family), socket.socket(family)
        with socket.socket(family) as trial:
            trial.bind(address)
            free = trial.getsockname()
        server.bind(free)
        server.listen()
        client.connect(free)
        assert client.getpeername() == free
        client.close()
        assert server.accept()[0].recv(1) == b""
        server.close()
        assert socket.socket(family).connect_ex(free) == errno.ECONNREFUSED


def fails_at_connect():
    for timeout in [None, 30]:
        try:
            socket.create_connection(STORE, timeout)
            sys.exit("has connected")
        except ConnectionError:
            pass


def asks_again():
    """As hiredis does: a second connect says whether the first has ended."""
    session = socket.socket()
    session.setblocking(False)
    assert session.connect_ex(STORE) == errno.EINPROGRESS
    assert session.connect_ex(STORE) == errno.EALREADY
    assert ctypes.CDLL(None).getpeername(session.fileno(), ctypes.create_string_buffer(16), ctypes.byref(ctypes.c_int(16))) == -1
    session.setblocking(True)
    session.connect(STORE)
    print("connected", flush=True)
    write(session)


def until_reset():
    try:
        session = socket.create_connection(STORE)
        session.sendall(WAY.encode())
        session.makefile("rb").read()
    except ConnectionError:
        print("was reset")


globals()[WAY]()
