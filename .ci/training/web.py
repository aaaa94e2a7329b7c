"""The loads for HTTP/1.1, HTTP/2 and S3."""

import http.client
import json
import ssl
import subprocess
from contextlib import closing
from typing import Any
from urllib.parse import urlencode

import boto3  # type: ignore[import-not-found, import-untyped, unused-ignore]
from botocore.config import Config  # type: ignore[import-not-found, import-untyped, unused-ignore]
from client import TOKEN, Client
from servers import PATIENCE, SECRET

FIELDS = {"User-Agent": "reports/2.4", "Accept": "*/*"}


def plain(client: Client) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", client.port, timeout=PATIENCE)) as connection:
        edit_files(client, connection)


def tls(client: Client) -> None:
    context = ssl.create_default_context(cafile=client.folder / "cert.pem")
    context.check_hostname = False
    with closing(http.client.HTTPSConnection("127.0.0.1", client.port, timeout=PATIENCE, context=context)) as connection:
        edit_files(client, connection)


def edit_files(client: Client, connection: http.client.HTTPConnection) -> None:
    for step in range(client.steps):
        path = f"/teams/t{client.dice.randrange(12)}/reports/{client.number}/week-{step % 20}.csv"
        body = b"r" * (700_000 if step % 150 == 149 else client.size())
        ask(connection, "PUT", path, TOKEN, [body, body] if step % 25 == 0 else body)
        if step % 2 == 0:
            ask(connection, "GET", path, TOKEN if step % 4 == 0 else None)
        if step % 16 == 0:
            ask(connection, "HEAD", path, None)
            ask(connection, "DELETE", path, TOKEN)
        if step % 100 == 0:
            ask(connection, "DELETE", path, TOKEN - 1, status=412)
        if step % 200 == 0:
            connection.close()


def raises(client: Client) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", client.port, timeout=PATIENCE)) as connection:
        for order, token in client.orders():
            ask(connection, "PUT", f"/notes/{order}", token, b'{"state": "paid"}')


def ids_in_bodies(client: Client) -> None:
    with closing(http.client.HTTPConnection("127.0.0.1", client.port, timeout=PATIENCE)) as connection:
        for step in range(client.steps):
            parcels = [900_000 + client.dice.randrange(40) for _ in range(client.dice.choice([1, 1, 1, 2, 6]))]
            stops = [stop(client, parcel) for parcel in parcels]
            tour = {"driver": "Zoë", "tour": {"day": step, "stops": stops}}
            body = json.dumps(tour, indent=2 if step % 5 == 0 else None, ensure_ascii=step % 2 == 0).encode()
            chunks = [body[:50], body[50:]] if step % 25 == 0 else body
            ask(connection, "PUT", f"/tours/{client.number}", TOKEN, chunks, label="application/json")
            if step % 4 == 0:
                form = urlencode({"place": "Gate 3, north", "parcel": parcels[0], "remark": client.text()})
                ask(connection, "PUT", f"/scans/{client.number}", TOKEN, form.encode(), label="application/x-www-form-urlencoded")
            if step % 4 == 1:
                items = "".join(f'<c:Parcel number="{one}"><c:Goods>{client.text()}</c:Goods></c:Parcel>' for one in parcels)
                document = f'<?xml version="1.0"?><c:Notice xmlns:c="urn:customs">{items}</c:Notice>'
                ask(connection, "PUT", f"/customs/{client.number}", TOKEN, document.encode(), label="text/xml")
            if step % 4 == 2:
                ask(connection, "PUT", f"/parcels/{parcels[0]}", TOKEN, b"delivered")


def stop(client: Client, parcel: int) -> dict[str, object]:
    address = {"street": "Mill Lane 12", "town": "Leeds", "position": [53.7996, -1.5491], "floor": None}
    written = str(parcel) if parcel % 8 == 0 else parcel
    return {"address": address, "parcel": written, "signed": parcel % 2 == 0, "grams": client.size(), "remark": client.text()}


def ask(
    connection: http.client.HTTPConnection,
    method: str,
    path: str,
    token: int | None,
    body: bytes | list[bytes] | None = None,
    status: int | None = None,
    label: str = "application/octet-stream",
) -> None:
    """A list goes in chunks. Without `status`, the request must succeed."""
    connection.request(method, path, body, FIELDS | {"Content-Type": label} | ({"Fencing-Token": str(token)} if token else {}))
    answer = connection.getresponse()
    text = answer.read()
    if answer.status not in ([status] if status else [200, 201, 204]):
        raise RuntimeError(f"{method} {path} has got {answer.status}: {text[:500]!r}")


def http2_plain(client: Client) -> None:
    send_streams(client, "http")


def http2_tls(client: Client) -> None:
    send_streams(client, "https")


def send_streams(client: Client, scheme: str) -> None:
    """Each run of nghttp has one connection, and sends all its requests at once."""
    streams = 40
    body = client.folder / f"body-{client.number}"
    for run in range(max(1, client.steps // streams)):
        body.write_bytes(b"s" * [180, 700, 1900, 450, 5000][run % 5])
        folder = f"{scheme}://127.0.0.1:{client.port}/teams/t{run % 12}/reports/streams-{client.number}"
        urls = [f"{folder}/{file}" for file in range(streams)]
        nghttp(["-H", ":method: PUT", "-H", f"fencing-token: {TOKEN}", "-d", str(body)], urls)
        if run % 4 == 0:
            nghttp([], urls)


def nghttp(options: list[str], urls: list[str]) -> None:
    command = ["nghttp", "--null-out", "--stat", "--no-dep", "--no-verify-peer", *options, *urls]
    report = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
    statuses = [line.split()[-3] for line in report.splitlines() if "/reports/" in line]
    if len(statuses) != len(urls) or not all(status.startswith("2") for status in statuses):
        raise RuntimeError(f"nghttp has got {set(statuses)} for {len(statuses)} of {len(urls)} requests")


def s3(client: Client) -> None:
    keys = {"aws_access_key_id": SECRET, "aws_secret_access_key": SECRET, "region_name": "eu-west-1"}
    url = f"http://127.0.0.1:{client.port}"
    store = boto3.session.Session(**keys).client("s3", endpoint_url=url, config=Config(proxies={}))
    table = f"sales-{client.number}"

    def add_token(request: Any, **_: object) -> None:
        request.headers["Fencing-Token"] = str(TOKEN)
        request.headers["Fencing-Lock"] = f"tables/{table}"

    store.meta.events.register("before-send.s3", add_token)
    for step in range(client.steps):
        place = {"Bucket": "warehouse", "Key": f"{table}/day={step % 30}/rows.orc"}
        store.put_object(Body=b"o" * client.size(), **place)
        if step % 3 == 0:
            store.get_object(**place)["Body"].read()
        if step % 10 == 0:
            store.delete_object(**place)
