#!/usr/bin/env python3
"""A small REST API that knows nothing of locks. docs/own-api.md puts a gate in front of it."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qs, urlsplit

orders: dict[int, str] = {}


def answer(method: str, target: str, order_in_header: str, body: str) -> object:
    """Carries out one request. None means that there is no such thing."""
    url = urlsplit(target)
    match method, url.path.strip("/").split("/"):
        case "POST", ["login"]:
            return "welcome"
        case "POST", ["orders", "search"]:
            return [order for order, state in orders.items() if state == body]
        case "POST", ["orders", "batch"]:
            orders.update({int(order["id"]): order["state"] for order in json.loads(body)})
        case "GET", ["orders", order]:
            return orders.get(int(order))
        case "PUT", ["orders", order]:
            orders[int(order)] = body
        case "POST", ["payments"]:
            orders[int(order_in_header)] = "paid"
        case "POST", ["refunds"]:
            orders[int(json.loads(body)["order"])] = "refunded"
        case "GET", ["cancel"]:
            orders[int(parse_qs(url.query)["order"][0])] = "cancelled"
        case _:
            return None
    return "ok"


class Shop(BaseHTTPRequestHandler):
    def respond(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return
        result = answer(self.command, self.path, self.headers.get("X-Order", ""), body.decode())
        text = f"{json.dumps(result)}\n".encode()
        self.send_response(404 if result is None else 200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def do_GET(self) -> None:
        self.respond()

    def do_PUT(self) -> None:
        self.respond()

    def do_POST(self) -> None:
        self.respond()


if __name__ == "__main__":
    HTTPServer(("127.0.0.1", 8000), Shop).serve_forever()
