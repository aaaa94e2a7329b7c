"""The shop in Python's xmlrpc.server."""

import os
from xmlrpc.server import SimpleXMLRPCServer


def pay(order):
    with open(os.environ["WRITTEN"], "a") as file:
        print(f"order/{int(order)}", file=file, flush=True)
    return "ok"


with SimpleXMLRPCServer(("127.0.0.1", int(os.environ["PORT"]))) as server:
    server.register_function(pay, "order.pay")
    server.register_function(lambda order: "open", "order.get")
    server.register_multicall_functions()
    server.serve_forever()
