"""Many jobs at one server: the file grows by a few rules for each, and the gate's own connections don't grow."""

import json
import os
import re
import time

from accounts import Redis
from harness import wait_until
from hosts import GATE, STORE, attempt, end_of_log, main, sh, start, until
from init import PASSWORD
from servers import MARIADB, PSQL, start_mariadb, start_postgres
from setting import DATA, PATIENCE

JOBS = range(11)
FILE = DATA / "gate/fence.yaml"
# The gate asks a single server for the first time after 5 s.
FIRST_QUESTION = 6


def serve(file):
    """On one core, because each core has a control connection to Redis."""
    gate = start(GATE, f"taskset -c {min(os.sched_getaffinity(0))} fencegate serve -c {file}")
    wait_until(end_of_log, lambda: gate.poll() is not None or attempt(GATE, "fencegate fences list").returncode == 0, PATIENCE, 0.2)
    assert gate.poll() is None, end_of_log()
    return gate


def serve_listeners(listeners):
    sh(GATE, f"echo {PASSWORD} > password; cp password same-password; echo wrong > wrong")
    listeners = [{"name": f"l{at}", "bind": f"127.0.0.1:{7000 + at}", **keys} for at, keys in enumerate(listeners)]
    (DATA / "gate/own.yaml").write_text(json.dumps({"store": {"kind": "memory"}, "listeners": listeners}))
    return serve("own.yaml")


def postgres():
    start_postgres("common")
    users = "".join(f"CREATE USER job{k} PASSWORD '{PASSWORD}'; CREATE DATABASE db{k} OWNER job{k};\n" for k in JOBS)
    sh(STORE, f"{PSQL} common", f"{users} CREATE USER gate PASSWORD '{PASSWORD}';")
    os.environ.update(PGPASSWORD=PASSWORD)
    for k in JOBS:
        said = sh(GATE, f"fencegate init {'--add' * bool(k)} --name job{k} postgres://job{k}@store/db{k}")
    assert "refuses these databases: db0, db1, db2, db3, db4, db5, db6, db7 and 2 more." in said, said
    assert FILE.read_text().count("action: deny") == len(JOBS) - 1, FILE.read_text()
    said = sh(GATE, "fencegate check -c fence.yaml 2>&1")
    assert "closed" not in said and "match" not in said, said

    login = ", username: gate, password_file: password }"
    text, count = re.subn(r'(upstream: \{ url: "[^"]*"[^\n]*) \}', rf"\1{login}", FILE.read_text())
    assert count == len(JOBS), text
    FILE.write_text(text)
    sh(GATE, f"echo {PASSWORD} > password")
    gate = serve("fence.yaml")

    # Each job reaches all databases but those of the jobs before it.
    ports = re.findall(r'bind: "127.0.0.1:(54\d\d)"', text)
    for k in [0, 1, 2, JOBS[-1]]:
        names = [f"db{j}" for j in JOBS] + ["common"]
        login = f"PGOPTIONS='-c fencegate.token=1 -c fencegate.lock=job{k}' psql -h 127.0.0.1 -p {ports[k]} -U job{k} -Atc 'SELECT 1'"
        reached = sh(GATE, f"for D in {' '.join(names)}; do if {login} $D >&2; then echo $D; fi; done").split()
        assert reached == names[k:], (k, reached)

    def wait_for_connections(count):
        until(STORE, f"{PSQL} common -c \"SELECT count(*) FROM pg_stat_activity WHERE usename = 'gate'\" | grep -x {count}")

    for _ in range(2):
        time.sleep(FIRST_QUESTION)
        wait_for_connections(1)
        sh(GATE, "fencegate reload")
    gate.kill()
    wait_for_connections(0)

    # Among several hosts, a listener with a wrong password finds no primary, and takes it from no other one.
    def listener(password_file):
        upstream = {"url": "postgres://store:5432,store:1", "username": "gate", "password_file": password_file}
        rule = {"name": "all", "resource": "db", "token": {"startup_option": "fencegate.token"}}
        return {"protocol": "postgres", "upstream": upstream, "rules": [rule]}

    files = ["wrong", "password", "same-password", "password", "wrong"]
    serve_listeners(map(listener, files))
    for at, file in enumerate(files):
        done = attempt(GATE, f"PGOPTIONS='-c fencegate.token=1' psql -h 127.0.0.1 -p {7000 + at} -U job0 db0 -c 'SELECT 1'")
        assert (done.returncode == 0) == (file != "wrong"), done
    wait_for_connections(1)

    # A corrected file needs no reload.
    sh(GATE, "cp password wrong")
    until(GATE, "PGOPTIONS='-c fencegate.token=1' psql -h 127.0.0.1 -p 7000 -U job0 db0 -c 'SELECT 1'")
    wait_for_connections(1)


def mariadb_and_redis():
    start_mariadb()
    Redis()
    sh(STORE, MARIADB, f"CREATE USER gate IDENTIFIED BY '{PASSWORD}'")
    mysql = {"protocol": "mysql", "upstream": {"url": "mysql://store", "username": "gate", "password_file": "password"}}
    mysql["rules"] = [{"name": "all", "resource": "db", "token": {"connection_attribute": "fencing_token"}}]

    def redis(password_file):
        upstream = {"url": "redis://store", "credentials": {"username": "job", "password_file": password_file}}
        rule = {"name": "all", "match": {"keys": "own"}, "resource": "own", "token": {"connection": True}}
        return {"protocol": "redis", "upstream": upstream, "rules": [rule]}

    with_own_user = {**redis(""), "upstream": {"url": "redis://store", "username": "other", "password_file": "wrong"}}
    serve_listeners([redis("password"), redis("same-password")] * 4 + [mysql] * 8 + [with_own_user])

    def writes(at):
        return f"printf 'FENCE 1\\nSET own 1\\n' | redis-cli -p {7000 + at} | tail -n 1 | grep -x OK"

    def wait_for_redis(count):
        until(STORE, f"redis-cli -a administrator CLIENT LIST | grep -c user=job | grep -x {count}")

    def wait_for_mariadb(count):
        until(STORE, f"{MARIADB} -Ne \"SELECT count(*) FROM information_schema.processlist WHERE user = 'gate'\" | grep -x {count}")

    for at in range(8):
        sh(GATE, writes(at))
    time.sleep(FIRST_QUESTION)
    wait_for_mariadb(1)
    # One asks for the server's role, and one for its commands.
    wait_for_redis(2)

    # The listener that has opened the shared connections gets a wrong password. The others go on without it.
    sh(GATE, "echo wrong > password")
    until(GATE, f"! {{ {writes(0)}; }}")
    sh(STORE, "redis-cli -a administrator CLIENT KILL USER job")
    sh(GATE, writes(1))
    # The gate may still have the server's commands. An unknown one makes it ask again.
    sh(GATE, "redis-cli -p 7001 UNKNOWN own")
    wait_for_redis(2)

    # The gate's own users follow their files too.
    wait_for_mariadb(0)
    sh(GATE, "cp same-password password; cp same-password wrong")
    until(GATE, f"printf 'AUTH job {PASSWORD}\\nFENCE 1\\nSET own 1\\n' | redis-cli -p 7016 | tail -n 1 | grep -x OK")
    wait_for_mariadb(1)


main(postgres, mariadb_and_redis)
