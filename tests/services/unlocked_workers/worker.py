"""One side of unlocked.py: worker.py django|sqlalchemy fenced|plain."""

import os
import sys
import time

import django
import redis
import sqlalchemy as sa
from django.db.transaction import atomic
from sqlalchemy import orm


def with_django():
    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    django.setup()
    from shop.payments import Order

    @atomic
    def many():
        list(Order.objects.all()[:1000])

    @atomic
    def one():
        order = Order.objects.get(id=1)
        order.paid += 1
        order.save()

    return many, one


def with_sqlalchemy():
    class Base(orm.DeclarativeBase):
        pass

    class Order(Base):
        __tablename__ = "orders"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
        paid: orm.Mapped[int]

    driver = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql"}[os.environ["DATABASE_ENGINE"]]
    engine = sa.create_engine(f"{driver}://app:secret@127.0.0.1:{os.environ['DATABASE_PORT']}/{os.environ['DATABASE_NAME']}")
    # Both sides have a lock client, because each module makes the collector's work longer.
    locks = redis.Redis.from_url(os.environ["REDIS_URL"])
    if sys.argv[2] == "fenced":
        import fencegate.sqlalchemy

        fencegate.Fences.of(locks)
        fencegate.sqlalchemy.attach(engine)

    def many():
        with orm.Session(engine) as session, session.begin():
            session.scalars(sa.select(Order).limit(1000)).all()

    def one():
        with orm.Session(engine) as session, session.begin():
            session.get(Order, 1).paid += 1

    return many, one


many, one = {"django": with_django, "sqlalchemy": with_sqlalchemy}[sys.argv[1]]()
for line in sys.stdin:
    work, count = (many, 3) if line.strip() == "many" else (one, 20)
    began = time.process_time_ns()
    for _ in range(count):
        work()
    print(time.process_time_ns() - began, flush=True)
