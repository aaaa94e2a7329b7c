"""Two services as in docs/pools.md, with SQLAlchemy and HikariCP. Each has locked and unlocked work in one pool.

The tokens come from a counter, which stands for a lock service that stays up.
"""

import threading
from functools import partial

from databases import insert
from jobs import CLIENTS, AnsweringJob
from load import ClientError
from programs import JARS, JAVA
from sqlalchemy import NullPool, create_engine
from sqlalchemy.exc import DBAPIError

POOL_SIZE = 3
# With more threads than connections, locked work that waits at the gate takes the whole pool.
LOCKING_THREADS = 5
DRIVERS = {"postgres": ("postgresql+psycopg", "jdbc:postgresql"), "mysql": ("mysql+pymysql", "jdbc:mariadb")}
PLACES = {"postgres": ("startup_option", "fencegate."), "mysql": ("connection_attribute", "fencing_")}
# These have no marker, so the server takes them without a gate too.
FENCES = {
    "postgres": "SELECT set_config('fencegate.resource', 'order/{}', true), set_config('fencegate.token', '{}', true)",
    "mysql": "SET @fencing_resource = 'order/{}', @fencing_token = '{}'",
}


class Services:
    def __init__(self, stage, database, front):
        self.stage, self.fence = stage, FENCES[database.protocol].format
        self.locked, self.unlocked = [], []
        python, java = DRIVERS[database.protocol]
        place = f"127.0.0.1:{front.ports['sql']}/shop"
        engine = partial(create_engine, f"{python}://{database.user}:secret@{place}")
        self.start_pool("SQLAlchemy", partial(transact, engine(pool_size=POOL_SIZE, max_overflow=0, pool_pre_ping=True)))

        command = [*JAVA, "-cp", ":".join(map(str, JARS)), CLIENTS / "Pool.java", str(POOL_SIZE)]
        hikari = AnsweringJob("hikari", command, f"{java}://{place}?user={database.user}&password=secret")
        self.start_pool("HikariCP", lambda key, *first: hikari.ask(key, "|".join([key, *first, insert(key)])), hikari)

        unpooled = partial(transact, engine(poolclass=NullPool))
        stage.stale_holder(lambda token, write_id: unpooled(write_id, self.fence("contested", token)))
        self.unlocked.append(stage.client("new connections, unlocked", unpooled).start(0.5))
        stage.wait_for_service(0)
        front.complete()

    def start_pool(self, name, write, program=None):
        def write_locked(write_id):
            # Each thread has its own order. Ids rise, so each transaction is a new holder.
            write(write_id, self.fence(threading.get_native_id(), write_id))

        self.unlocked.append(self.stage.client(f"{name}, unlocked", write, program).start(0.2))
        self.locked.append(self.stage.client(f"{name}, locked", write_locked, program).start(0.7, LOCKING_THREADS))


def listener(database):
    place, prefix = PLACES[database.protocol]
    rule = {"name": "orders", "scope": "transaction", "match": {"user": database.user}, "missing": "pass"}
    return database.listener(rule | {key: {place: prefix + key} for key in ("resource", "token")})


def transact(engine, write_id, *first):
    try:
        with engine.begin() as connection:
            for statement in [*first, insert(write_id)]:
                connection.exec_driver_sql(statement)
    except DBAPIError as error:
        code = error.orig.args[0] if engine.name == "mysql" else error.orig.sqlstate
        raise ClientError(f"{type(error).__name__} {code or ''}".strip(), str(error.orig)) from error
