import os

from sqlalchemy import create_engine, text

from locks import locked

engine = create_engine(os.environ["DATABASE_URL"], pool_size=8, max_overflow=0, pool_pre_ping=True)
FENCE = {
    "postgresql": "SELECT set_config('fencegate.resource', :name, true), fencegate.set_config('fencegate.token', :token, true)",
    "mysql": "SET fencegate = ON, @fencing_resource = :name, @fencing_token = :token",
}[engine.dialect.name]

def pay(order: int, amount: int) -> None:
    name = f"order/{order}"
    with locked(name) as token, engine.begin() as db:
        db.execute(text(FENCE), {"name": name, "token": token})
        paid = db.scalar(text("SELECT paid FROM orders WHERE id = :id"), {"id": order})
        db.execute(text("UPDATE orders SET paid = :paid WHERE id = :id"), {"id": order, "paid": paid + amount})
