from django.db import connection, transaction
from shop.models import Order

from locks import locked

FENCE = {
    "postgresql": "SELECT set_config('fencegate.resource', %s, true), fencegate.set_config('fencegate.token', %s, true)",
    "mysql": "SET fencegate = ON, @fencing_resource = %s, @fencing_token = %s",
}[connection.vendor]

def pay(order: int, amount: int) -> None:
    name = f"order/{order}"
    with locked(name) as token, transaction.atomic(durable=True), connection.cursor() as cursor:
        cursor.execute(FENCE, [name, token])
        row = Order.objects.get(id=order)
        row.paid += amount
        row.save()
