"""Does what `fencegate init --guard` prints, up to a passing `verify`."""

import json
import os
import re

from hosts import GATE, JOB1, STORE, main, sh, start, until
from servers import ACCESS, MARIADB, PSQL, start_mariadb, start_postgres
from unit import install_unit

TABLES = "CREATE TABLE orders (id int); CREATE TABLE items (order_id int); INSERT INTO items VALUES (7);"
GUARDS = "--guard 'orders=order/{id}' --guard 'items=order/{order_id}'"


def databases():
    start(STORE, "redis-server --protected-mode no")
    until(STORE, "redis-cli PING")
    start_postgres("shop")
    sh(STORE, f"{PSQL} shop", f"CREATE USER app PASSWORD 'secret'; ALTER DATABASE shop OWNER TO app; SET ROLE app; {TABLES}")
    start_mariadb("--log-bin")
    sh(STORE, MARIADB, f"CREATE DATABASE shop; GRANT ALL ON shop.* TO app IDENTIFIED BY 'secret'; USE shop; {TABLES}")
    os.environ.update(PGPASSWORD="secret", MYSQL_PWD="secret", LOCK_URL="redis://store")
    assert "name one store" in sh(GATE, f"! fencegate init {GUARDS} redis://store 2>&1")
    assert "write TABLE=PATTERN" in sh(GATE, "! fencegate init --guard orders mysql://app@store/shop 2>&1")
    install_unit()
    for_unit = sh(GATE, f"fencegate init --service {GUARDS} postgres://app@store/shop; test ! -e job.yaml")
    assert "systemctl enable" in for_unit and "fencegate guard postgres" in for_unit and "job's file" not in for_unit, for_unit
    follow("postgres", close_postgres)
    assert "a gate of its own" in sh(GATE, "! fencegate init --add -o postgres.yaml --name job redis://store 2>&1")
    follow("mysql", lambda lines: sh(STORE, MARIADB, "\n".join(lines)))


def close_postgres(lines):
    ACCESS.write_text("\n".join([*lines[:-2], ACCESS.read_text()]))
    sh(STORE, f"{PSQL} shop", "\n".join(lines[-2:]))
    until(JOB1, "! psql postgres://app@store/shop -c ''")


def follow(scheme, close):
    text = sh(GATE, f"fencegate init --jobs job1 {GUARDS} -o {scheme}.yaml {scheme}://app@store/shop 2>&1")
    print(text, sh(GATE, f"cat {scheme}.yaml"))
    assert "warning" not in text
    parts = [re.findall(r"^    (.*)", part, re.MULTILINE) for part in re.split(r"\n\d\. ", text)]
    _, [serve], [address], lock_down, guards, [verify] = parts
    start(GATE, serve)
    until(GATE, f"fencegate health -c {scheme}.yaml --ready --upstreams")
    assert GATE.address in sh(JOB1, f"{address}; printenv DATABASE_URL")
    [place] = json.loads(sh(JOB1, f"! {verify} --json"))["places"]
    assert [one["check"] for one in place["checks"] if one["result"] == "fails"] == ["direct-write", "guard"], place
    close(lock_down)
    sh(JOB1, "\n".join(guards))
    printed = sh(JOB1, f"{verify} 2>&1")
    print(printed)
    assert printed.endswith("and so is a direct one with this login\n")
    client = guards[-1].partition(" | ")[2]
    assert "needs the lock order/7" in sh(JOB1, f"! {client} 2>&1", "DELETE FROM items")


if __name__ == "__main__":
    main(databases)
