"""The model and the engines for the tests of SQLAlchemy."""

import sqlalchemy as sa
from fencegate.sqlalchemy import attach
from programs import IS_LONG
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship
from world import WITHOUT_GUARD

SYNC = ["postgresql+psycopg", "mysql+pymysql"] + ["postgresql+psycopg2", "mariadb+mysqldb"] * IS_LONG
ASYNC = ["postgresql+asyncpg"] + ["postgresql+psycopg_async", "mysql+aiomysql", "mysql+asyncmy"] * IS_LONG


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    paid: Mapped[int]
    payments: Mapped[list[Payment]] = relationship(back_populates="order", order_by="Payment.id")


class Payment(Base):
    """Its table has no guard."""

    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[int] = mapped_column(sa.ForeignKey("orders.id"))
    status: Mapped[str] = mapped_column(sa.String(20), default="new")
    amount: Mapped[int] = mapped_column(default=1)
    order: Mapped[Order] = relationship(back_populates="payments")


class Engines(dict):
    """One driver's engine for each way. It first connects inside some test's call."""

    def __init__(self, world, driver):
        self.world, self.driver = world, driver
        self.store = "postgres" if "postgres" in driver else "mysql"
        self.is_async = driver in ASYNC

    def __missing__(self, way):
        port = self.world.port[self.store, "direct" if way in ("plain", "test") else way]
        url = f"{self.driver}://app:secret@127.0.0.1:{port}/shop"
        create = create_async_engine if self.is_async else sa.create_engine
        if way == "plain":
            engine = create(url, connect_args=WITHOUT_GUARD["asyncpg" if "asyncpg" in self.driver else self.store])
        else:
            engine = create(url, pool_pre_ping=way == "deny")
            attach(engine)
            attach(engine)
        return self.setdefault(way, getattr(engine, "sync_engine", engine))
