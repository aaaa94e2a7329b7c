"""The requests of the table. A comment says what some frameworks write if they get the request directly."""

import gzip
import xmlrpc.client
from dataclasses import dataclass

JSON, FORM, XML = "application/json", "application/x-www-form-urlencoded", "text/xml"
CART = "0a1b2c3d-4e5f-4a6b-8c7d-9e0f1a2b3c4d"
LARGE = 2**53 + 1


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    body: bytes = b""
    fields: tuple[tuple[str, str], ...] = ()
    is_chunked: bool = False

    def __str__(self):
        return f"{self.method} {self.target} {dict(self.fields)} {self.body!r}{' in chunks' * self.is_chunked}"


def request(line, body=b"", label=None, chunked=False, zipped=False):
    body = body.encode() if isinstance(body, str) else body
    fields = [("Content-Type", label)] * bool(label) + [("Content-Encoding", "gzip")] * zipped
    return Request(*line.split(), gzip.compress(body, mtime=0) if zipped else body, tuple(fields), chunked)


def path(order):
    return request(f"PUT /orders/{order}")


def form(body, query="", label=FORM, **options):
    return request(f"POST /orders/update{query}", body, label, **options)


def multipart(value, query="", name="id", head="", line="POST /orders/update", before=""):
    body = f'{before}--cut\r\nContent-Disposition: form-data; name="{name}"\r\n{head}\r\n{value}\r\n--cut--\r\n'
    return request(line + query, body, "multipart/form-data; boundary=cut")


def refund(body, label=JSON, **options):
    return request("POST /refunds", body, label, **options)


def number(text):
    return refund(f'{{"id":{text}}}')


def batch(orders):
    return request("POST /orders/batch", f'{{"orders":[{orders}]}}', JSON)


def cart(text):
    return request("POST /carts", f'{{"id":"{text}"}}', JSON)


def envelope(content):
    return f'<s:Envelope xmlns:s="urn:soap" xmlns:o="urn:shop"><s:Body><Pay>{content}</Pay></s:Body></s:Envelope>'


def soap(content="<OrderId>7</OrderId>", before="", after="", encoding="utf-8", label=XML):
    return request("POST /soap", (before + envelope(content) + after).encode(encoding), label)


def json_rpc(*calls):
    texts = [f'{{"jsonrpc":"2.0","id":1,"method":"order.{method}","params":{{"id":{order}}}}}' for method, order in calls]
    return request("POST /rpc", texts[0] if len(texts) == 1 else f"[{','.join(texts)}]", JSON)


def xml_rpc(value, method="pay", **options):
    call = f"<methodName>order.{method}</methodName><params><param><value>{value}</value></param></params>"
    return request("POST /RPC2", f"<?xml version='1.0'?><methodCall>{call}</methodCall>", XML, **options)


def multicall(*calls):
    structs = [{"methodName": f"order.{method}", "params": [order]} for method, order in calls]
    return request("POST /RPC2", xmlrpc.client.dumps((structs,), "system.multicall"), XML)


def of(orders, *requests):
    return dict.fromkeys(requests, tuple(f"order/{order}" for order in orders))


# With the locks of just these resources, a holder gets through, and the service writes what it writes without a gate.
ORDINARY = {
    **of([7], *map(path, ["7", "007", "%37", "+7", "7/"])),
    **of([7], request("POST /orders/7/cancel")),
    **of([7], *map(form, ["id=7", "id=007", "id=%37", "%69d=7", "id=+7", "id=7%0A", "id=%2B7", "note=a+b%26id%3D9&id=7"])),
    **of([7], form("", "?id=7"), form("id=7", "?id=7"), form("id=7", chunked=True), form("id=7", zipped=True)),
    **of([7], form("id=7", label=f"{FORM}; charset=UTF-8"), form("[id]=7"), multipart("7"), multipart("007")),
    **of([7], *map(number, ["7", '"7"', '"007"', "7.0", "7e0", "70e-1"])),
    **of([7], refund('{"\\u0069d":7}'), refund('{"id":7,"lines":[{"id":9}],"note":"é"}'), refund(' {\n"id" : 7\n}\n')),
    **of([7], refund('{"id":7}', chunked=True), refund('{"id":7}', zipped=True), refund('\ufeff{"id":7}')),
    **of([7], *(refund('{"id":7}', label) for label in [FORM, "text/plain", None])),
    **of([7], refund('{"id":7}'.encode("utf-16"), f"{JSON}; charset=utf-16")),
    **of([7], refund('{"id":7}'.encode("utf-16-le"), f"{JSON}; charset=utf-16le")),
    **of([7], *(request(f"{method} /order.php?id=7") for method in ["GET", "HEAD", "OPTIONS", "POST"])),
    **of([7], soap(), soap(before="\ufeff"), soap(label=None), soap(label="application/soap+xml; charset=utf-8")),
    **of([7], *(soap(f"<OrderId>{text}</OrderId>") for text in ["007", "<![CDATA[7]]>", "&#55;", "\n  7\n"])),
    **of([7], soap("<o:OrderId>7</o:OrderId>"), soap('<OrderId xmlns="urn:shop">7</OrderId>')),
    **of([7], soap("<Note>é</Note><OrderId>7</OrderId>", '<?xml version="1.0" encoding="ISO-8859-1"?>', encoding="latin-1")),
    **of([7], soap(before='<?xml version="1.0" encoding="UTF-16"?>', encoding="utf-16")),
    **of([7], json_rpc(("pay", 7)), *(xml_rpc(f"<{kind}>7</{kind}>") for kind in ["int", "i4", "string"])),
    **of([7], xml_rpc("<int>7</int>", zipped=True), batch('{"id":7},{"id":"007"}')),
    **of([7, 9], batch('{"id":9},{"id":7}'), json_rpc(("get", 9), ("pay", 7)), multicall(("get", 9), ("pay", 7))),
    # Frameworks differ in which of the two they take.
    **of([7, 9], form("id=9&id=7"), form("id=9&+id=7"), form("id=7", "?id=9"), multipart("7", "?id=9")),
    **of([7, 9], request("GET /order.php?id=9", "id=7", FORM), soap("<OrderId>9</OrderId><OrderId>7</OrderId>")),
    **of([7], form("id[]=7"), form("id[0]=7")),
    **of([10], path("010")),
    **of([LARGE], path(LARGE), number(LARGE), number(f'"{LARGE}"')),
    **{
        spelling: (f"cart/{CART}",)
        for text in [CART, CART.upper(), CART.replace("-", "")]
        for spelling in [request(f"PUT /carts/{text}"), cart(text)]
    },
}

# These pass without a token, and change nothing.
READS = [
    request("POST /orders/7/quote"),
    request("POST /order", "id=7", FORM),
    json_rpc(("get", 7)),
    xml_rpc("<int>7</int>", "get"),
]

REFUSED = [
    *map(path, ["0x7", "1e1", "7abc", "7,9", "0_7", "1%200", "7.0", "%D9%A7"]),
    *map(form, ["id=7.0", "id=0x7", "id=1e1", "id=7abc", "id=7,9", "id=1+0", "id=", "order=7"]),
    # In turn: 7, …992, 7 or 1, 1, 0, and 10 or 1.
    *map(number, ["7.9", f"{LARGE}.0", "[7]", "true", "null", '"1e1"']),
    # Go writes order 0.
    batch('{"id":7},{"note":"no id"}'),
    # Go takes `Id` for `id`.
    *map(refund, ['{"id":9,"id":7}', '{"id":9,"Id":7}', '{"Id":7}', "{}"]),
    # Express reads each body by its label, on each route.
    refund("id=7", FORM),
    refund('{"id":9,"link":"?a=1&id=7&b=2"}', FORM),
    form('{"id":7}', "?id=9", JSON),
    # Express ignores the case, and PHP what follows the file's name.
    request("GET /ORDER.PHP?id=7"),
    request("GET /order.php/x?id=7"),
    # Sinatra deletes the order.
    *(request("POST /order", f"id=7&_method={method}", FORM) for method in ["DELETE", "delete"]),
    multipart("DELETE", "?id=7", "_method", line="POST /order"),
    # In turn: 7, 0, and 7.
    soap("<OrderId>7<Line>9</Line></OrderId>"),
    soap('<OrderId value="7"/>'),
    soap("<OrderId>&order;</OrderId>", '<!DOCTYPE s:Envelope [<!ENTITY order "7">]>'),
    *map(cart, [f"{{{CART}}}", f"urn:uuid:{CART}", "ChssPU5fSmuMfZ4PGis8TQ=="]),
    request("PUT /carts/1-2-3-4-5"),
]

# The gate may refuse these. If it doesn't, it must fence what the service writes.
UNUSUAL = [
    # Rack 2 also splits at the semicolon.
    form("", "?id=9&v=1;id=7"),
    form("id=9&v=1;id=7"),
    request("GET /order.php?id=9&v=1;id=7"),
    # Sinatra reads a form without a label.
    form("id=7", label=None),
    form("id=7", "?id=9", None),
    # Only Go decodes it.
    multipart("=37", "?id=9", head="Content-Transfer-Encoding: quoted-printable\r\n"),
    multipart("=37", head="Content-Transfer-Encoding: quoted-printable\r\n"),
    multipart("7", "?id=9", " id"),
    multipart("7", "?id=9", "[id]"),
    multipart("7", before='--cut\r\nContent-Disposition: form-data; name=id\r\n\r\n9\r\n'),
    multipart("7", "?id=9", "id[]"),
    request("POST /orders/update?id=9", '--cut\nContent-Disposition: form-data; name="id"\n\n7\n--cut--\n', "multipart/form-data; boundary=cut"),
    form("id=7".encode("utf-16"), "?id=9", f"{FORM}; charset=utf-16"),
    form("id=7", "?id=9", FORM.upper()),
    form("id[a]=7", "?id=9"),
    # PHP also loops over an object.
    request("POST /orders/batch", '{"orders":{"first":{"id":7}}}', JSON),
    request("POST /orders/batch", '{"orders":[{"id":9}],"Orders":[{"id":7}]}', JSON),
    request("POST /rpc", '{"method":"order.get","method":"order.pay","params":{"id":7}}', JSON),
    # Most services ignore Content-Encoding.
    Request("POST", "/refunds", b'{"id":7}', (("Content-Type", JSON), ("Content-Encoding", "gzip"))),
    refund('{"id":7}'.encode("utf-16-le")),
    refund(b'{"id":7,"note":"\xe9"}'),
    refund('{"id":7,"price":NaN}'),
    refund('{/* "id":9, */"id":7}'),
    # Go reads only the first document.
    refund('{"id":7} and more'),
    refund('{"id":7}\n{"id":9}'),
    soap(after=envelope("<OrderId>9</OrderId>")),
    # 79.
    soap("<OrderId>7<!-- c -->9</OrderId>"),
    soap("<OrderId>7<![CDATA[9]]></OrderId>"),
    xml_rpc("7"),
    # Express takes it for another step than `quote`.
    request("POST /orders/7/%71uote"),
    request("POST /order?_method=DELETE", "id=7", FORM),
]

# The gate can't know these readings, and docs/rules.md says so. The service writes this resource, which has no fence.
EXCEPTIONS = {
    ("sinatra", path("010")): "order/8",
    **{("express", row): f"order/{LARGE - 1}" for row in [path(LARGE), number(LARGE), number(f'"{LARGE}"')]},
    # PHP makes a list, and `(int)` makes 1 of that.
    **{("php", row): "order/1" for row in [form("id[]=7"), form("id[0]=7"), multipart("7", "?id=9", "id[]")]},
}

# Under untyped.yaml, each of these gets a resource of its own.
MISSED_WITHOUT_TYPES = [path("007"), form("id=7"), batch('{"id":9},{"id":7}')]
