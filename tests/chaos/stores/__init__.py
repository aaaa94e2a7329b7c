"""The stores. Each file has a server, the gate's listeners for it, a client, and the way to read its order."""

from stores.http import Http
from stores.mysql import Mysql
from stores.postgres import Postgres
from stores.redis import Redis, Tcp
from stores.store import Store

KINDS: dict[str, type[Store]] = {kind.name: kind for kind in (Http, Redis, Postgres, Mysql, Tcp)}
