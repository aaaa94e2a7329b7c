"""nginx with WebDAV. It has one process, so its access log has the order of its writes and reads."""

import json
from contextlib import closing

from network import Host
from process import Failure
from records import Effect, Order
from sandbox import NOT_AS_ROOT
from setting import DATA, LOGS

from stores.store import (
    SERVER_PORT,
    Address,
    Client,
    Json,
    Refusal,
    Resources,
    Store,
    StoreError,
    fences,
    label,
    unlabel,
    whole_lines,
)

# An order's resource is this and its id.
ORDER = "http_order_"
# The rest of such a file's name tells the checker which orders it stands for. The gate takes them only from the body.
BATCH = "batch-"
ACCESS_LOG = LOGS / "http-order.log"
FOLDER = DATA / "nginx"
CONFIG = f"""
daemon off;
master_process off;
pid {FOLDER}/pid;
events {{ worker_connections 1000; }}
http {{
    log_format order '$msec $request_method $uri $status $http_number';
    access_log {ACCESS_LOG} order;
    # Otherwise nginx answers writes during its stop, and ends before it has logged them.
    lingering_close off;
    {" ".join(f"{kind}_temp_path {FOLDER}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))}
    server {{ listen {SERVER_PORT}; root {FOLDER}; dav_methods PUT; }}
}}
"""


class HttpClient(Client):
    async def write(self, number: int, pause: float) -> None:
        file, first, rest = label(self.resources), b"The first half. ", b"#%d#" % number
        if self.resources[0].startswith(ORDER) and (len(self.resources) > 1 or number % 2):
            file, (first, rest) = BATCH + file, _batch(self.resources, number)
        head = self._head("PUT", file, number, len(first + rest))
        if pause:
            self.send(head + first)
            await self.rest(pause)
            self.send(rest)
        else:
            self.send(head + first + rest)
        await self._answer()

    async def read(self, number: int) -> None:
        self.send(self._head("GET", label(self.resources), number, 0))
        await self._answer()

    def _head(self, method: str, file: str, number: int, length: int) -> bytes:
        token = f"Fencing-Token: {self.token}\r\n" if self.token else ""
        fields = f"Host: {self.address}:{self.port}\r\n{token}Number: {number}\r\nContent-Length: {length}"
        return f"{method} /{file}?number={number} HTTP/1.1\r\n{fields}\r\n\r\n".encode()

    async def _answer(self) -> None:
        status, *lines = (await self.reader.readuntil(b"\r\n\r\n")).decode().lower().strip().split("\r\n")
        fields = dict(line.split(": ", 1) for line in lines)
        body = await self.reader.readexactly(int(fields.get("content-length", 0)))
        if "fencegate-reason" in fields:
            problem = json.loads(body)
            says_try_again = status.split()[1] == "503" or problem["reason"] == "upstream-unreachable"
            is_refusal = says_try_again or problem.get("applied") == "no"
            raise (Refusal if is_refusal else Failure)(f"{problem['reason']}: {problem['detail']}")
        if not status.split()[1].startswith("2"):
            raise (StoreError if "nginx" in fields.get("server", "") else Failure)(status)


def _batch(orders: Resources, number: int) -> tuple[bytes, bytes]:
    """The two halves of a body in JSON. The spelling of the ids changes, and a pause comes before the last one."""
    ids = [int(order.removeprefix(ORDER)) for order in orders]
    spelled = [(own, str(own), f"{own:03}", float(own))[(number // 2 + own) % 4] for own in ids]
    body = json.dumps({"orders": [{"id": own} for own in spelled], "write": f"#{number}#"}).encode()
    middle = body.rindex(b"{")
    return body[:middle], body[middle:]


class Http(Store):
    name = "http"
    programs = ("nginx",)
    port = 8080
    scheme = "http"
    batched = tuple(f"{ORDER}{number}" for number in (1, 2, 3))

    async def start_server(self) -> None:
        FOLDER.mkdir()
        for resource in self.resources:
            (FOLDER / resource).touch()
        (FOLDER / "nginx.conf").write_text(CONFIG)
        await self.serve(*NOT_AS_ROOT, "nginx", "-e", "stderr", "-c", str(FOLDER / "nginx.conf"))

    async def kill(self) -> None:
        # Between a write and its line in the log, the order would lose that write.
        await self.server.freeze()
        await super().kill()

    async def ping(self) -> None:
        with closing(HttpClient(self.host.address, SERVER_PORT, (self.rare,), 0)) as client:
            await client.open()
            await client.read(0)

    async def read_order(self) -> Order:
        # nginx logs a request after its answer. It takes this one only when it has done that for all before it.
        await self.ping()
        order = Order({resource: [] for resource in (*self.resources, *self.data.values())})
        for line in whole_lines(ACCESS_LOG):
            at, method, path, status, number = line.rsplit(" ", 4)
            for resource in unlabel(path[1:].removeprefix(BATCH)) if status.startswith("2") else ():
                if method == "PUT":
                    order.writes[resource].append(Effect(int(number), float(at)))
                else:
                    order.seen[int(number)] = len(order.writes[resource])
        return order

    def listeners(self, gate: Host) -> list[Json]:
        rules = [
            {"name": label(claim), "match": {"path": f"/{label(claim)}"}} | fences(claim, {"header": "Fencing-Token"})
            for claim in self.claims
        ]
        batch = {
            "name": "batch",
            "match": {"path": f"/{BATCH}{{_file}}"},
            "captures": {"id": {"json": "$.orders[*].id", "type": "int"}},
            "resource": f"{ORDER}{{id}}",
            "token": {"header": "Fencing-Token"},
        }
        return [self.listener(gate, [*rules, batch], response_timeout="5s")]

    def matching(self, data: str, scope: str) -> Json:
        return {"match": {"path": f"/{data}"}, "token": {"header": "Fencing-Token"}}

    def client_at(self, address: Address, data: str, token: int, scope: str) -> Client:
        return HttpClient(*address, (data,), token)

    def via(self, port: int) -> str:
        return f"http://127.0.0.1:{port}"

    def client(self, gate: Host, resources: Resources, token: int) -> Client:
        return HttpClient(gate.address, self.port, resources, token)
