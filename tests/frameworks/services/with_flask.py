"""The shop in Flask."""

import os
from uuid import UUID
from xml.etree import ElementTree

from flask import Flask, request

app = Flask(__name__)


def write(kind, key):
    with open(os.environ["WRITTEN"], "a") as file:
        print(f"{kind}/{key}", file=file)
    return "ok"


@app.put("/orders/<int:order>")
def put_order(order):
    return write("order", order)


@app.post("/orders/batch")
def batch():
    for order in request.json["orders"]:
        write("order", int(order["id"]))
    return "ok"


@app.post("/orders/update")
@app.route("/order.php", methods=["GET", "POST"])
def update():
    return write("order", int(request.values["id"]))


@app.post("/refunds")
def refund():
    return write("order", int(request.json["id"]))


@app.post("/soap")
def soap():
    return write("order", int(ElementTree.fromstring(request.get_data()).find(".//{*}OrderId").text))


@app.post("/rpc")
def rpc():
    for call in request.json if isinstance(request.json, list) else [request.json]:
        if call["method"] == "order.pay":
            write("order", int(call["params"]["id"]))
    return "ok"


@app.put("/carts/<cart>")
def put_cart(cart):
    return write("cart", UUID(cart))


@app.post("/carts")
def post_cart():
    return write("cart", UUID(request.json["id"]))


app.run("127.0.0.1", int(os.environ["PORT"]))
