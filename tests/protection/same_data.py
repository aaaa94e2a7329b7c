"""Two ways lead to the same data. After a new holder has taken one, `init`'s file refuses the old holder on the other."""

import json
import os
import re
from contextlib import contextmanager

from accounts import ADDRESS, MariaDb, Postgres, Redis
from hosts import AS_SERVER, GATE, JOB1, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from second_job import PUT, marks
from servers import MARIADB, PSQL, postgres_in, serve, start_mariadb, start_minio
from setting import DATA, PATIENCE

FILE = DATA / "gate/fence.yaml"
NAMED = "--name nightly "
# Another address of the store's host.
SECOND = "192.0.2.200"
WARNING = "can reach the same data"


@contextmanager
def serving():
    gate = start(GATE, "fencegate serve -c fence.yaml")
    until(GATE, "fencegate health --ready --upstreams")
    yield
    gate.terminate()
    gate.wait(PATIENCE)
    sh(GATE, "rm -r fence.*")


def init(words):
    # Two addresses of a database that share a resource get this advice about proof.
    return Steps(sh(GATE, f"fencegate init --jobs job1 {'--add' * FILE.exists()} {words}"), "has no upstream.username")


def vias(*runs):
    """Runs `init` with each of these arguments, and returns the URLs of all gates."""
    return [url for words in runs for url in re.findall(r"--via \w+=(\S+)", init(words).hold)]


def passes(token, url, script):
    done = attempt(JOB1, f"fencegate hold --strict --lock 'exec:echo {token}' --lock-name nightly --via URL={url} -- sh -e", script)
    assert done.returncode == 0 or "stale" in done.stderr, done
    return done.returncode == 0


def assert_one_fence(runs, by_first, by_last=None):
    first, *_, last = vias(*runs) * 2
    with serving():
        assert passes(33, last, by_last or by_first) and passes(34, first, by_first)
        assert not passes(33, last, by_last or by_first), f"a late write has landed after {runs}"


def at_once_and_added(first, second):
    return [[f"{first} {second}"], [NAMED + first, NAMED + second]]


def put(path):
    return f"curl -f -X PUT -d 1 $URL{path}"


def start_nginx():
    """Each first segment leads to one folder. The server doesn't show itself as WebDAV."""
    temporary = "".join(f"{kind}_temp_path temp;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (DATA / "store/nginx.conf").write_text(
        f"daemon off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} server {{ listen 9001; listen 9002; root www;"
        "include lock-down; dav_methods PUT DELETE; rewrite ^/[^/]+/(.*) /items/$1; location = / { return 200; } } }"
    )
    sh(STORE, "mkdir -p www/items/sub www/other; touch lock-down")
    start(STORE, f"{AS_SERVER} nginx -e stderr -p {DATA}/store -c nginx.conf")
    until(GATE, "curl http://store:9001")


def http():
    start_nginx()
    site = "http://store:9001"
    for name in [NAMED, ""]:
        assert_one_fence([name + site], put("/alias/a"), put("/items/a"))
    for other in [site, f"http://{STORE.address}:9002"]:
        for runs in at_once_and_added(f"{site}/items", f"{other}/alias"):
            assert_one_fence(runs, put("/a"))
    assert_one_fence([f"{site}/items", f"{site}/alias"], put("/a"))
    # An API may take writes at its root, and a slash in an id.
    assert_one_fence([site], "curl -f -d 1 $URL/", put("/items/sub%2Fa"))

    # Another lock never gets the job's resource. Without --name, another server may have another lock.
    for first, second in [(NAMED, f"--name billing {site}"), ("", "http://store:9002")]:
        init(f"{first}{site}/items")
        assert WARNING in init(f"{second}/other").text and '"files_2/other"' in FILE.read_text()
        sh(GATE, "rm fence.*")

    start(STORE, "redis-server --protected-mode no --appendonly yes --appendfsync always")
    until(STORE, "redis-cli PING")
    steps = init(NAMED + site)
    with serving():
        sh(STORE, "cat > lock-down; kill -HUP $(cat nginx.pid)", steps.lines(""))
        until(JOB1, f"URL={site}; ! {put('/alias/a')}")
        assert sh(JOB1, f"LOCK_URL=redis://store; {steps.verify}").endswith("and so is a direct one with this login\n")


def webdav():
    sh(STORE, "mkdir -p www/items/sub www/other")
    start(STORE, "rclone serve webdav www --addr :9001 --vfs-case-insensitive")
    until(GATE, "curl http://store:9001")
    site, by_address = "http://store:9001", f"http://{STORE.address}:9001"
    for runs in [[site], *at_once_and_added(f"{site}/items", f"{site}/other")]:
        gate = vias(*runs)[0].removesuffix("/items")
        with serving():
            assert passes(34, gate, put("/items/a")) and passes(33, gate, put("/other/a"))
            assert marks() == {"files/items": "34", "files/other": "33"}
    for runs in at_once_and_added(f"{site}/items", f"{site}/ITEMS"):
        assert_one_fence(runs, put("/a"))
    assert_one_fence([f"{site} {by_address}/items/sub"], put("/items/sub/a"), put("/a"))


def buckets():
    os.environ.update(MINIO_DOMAIN="store", AWS_ACCESS_KEY_ID="admin", AWS_SECRET_ACCESS_KEY="administrator")
    sh(STORE, f"ip address add {SECOND}/24 dev eth0; echo {STORE.address} lake.store >> hosts")
    start_minio("lake", "logs")
    site, second, write = "http://store:9000", f"http://{SECOND}:9000", f"{PUT} $URL/lake/day/a"
    for runs in [
        *at_once_and_added(f"{site}/logs {site}/lake", f"{second}/lake/day"),
        [f"{site} {second}"],
    ]:
        assert_one_fence(runs, write)
    assert f"{site}/lake/day in place" in sh(GATE, f"! fencegate init -o other.yaml {site}/lake http://lake.store:9000/day 2>&1")
    [gate] = vias(NAMED + site)
    assert WARNING in init(f"{NAMED}{second}/lake").text
    with serving():
        assert passes(34, gate, write) and passes(33, gate, f"{PUT} $URL/logs/a")


def sessions():
    sh(STORE, f"ip address add {SECOND}/24 dev eth0")
    stores = [Postgres(), MariaDb(), Redis()]
    psql = f"PGPASSWORD={PASSWORD} psql $URL -c 'INSERT INTO t VALUES (1)'"
    # Without a password, init can't ask a server who it is.
    assert_one_fence([f"{Postgres.url} {Postgres.url.replace('store', SECOND)}"], psql)
    os.environ.update(PGPASSWORD=PASSWORD, MYSQL_PWD=PASSWORD, REDISCLI_AUTH=PASSWORD)
    clients = [psql, "mariadb -h $HOST -P $PORT -u job own -e 'INSERT INTO t VALUES (1)'", "redis-cli -e -p $PORT --user job SET own 1"]
    for store, client in zip(stores, clients, strict=True):
        for runs in at_once_and_added(store.url, store.url.replace("store", SECOND)):
            assert_one_fence(runs, ADDRESS + client)

    # Another server has its own resource, unless it is a copy that may take over.
    start(STORE, f"redis-server --port 6400 --protected-mode no --requirepass {PASSWORD}")
    sh(STORE, f"echo local replication all trust >> pg/pg_hba.conf; {PSQL} own -c 'SELECT pg_reload_conf()'")
    until(STORE, f"pg_basebackup -h {DATA} -U admin -D standby -R -c fast --no-sync")
    serve(postgres_in("standby", "admin", port=5440, address="*", sockets=DATA))
    sh(STORE, "mkdir second")
    start_mariadb("--port=3310 --read-only", "store/second")
    second = MARIADB.replace("store", "store/second")
    sh(STORE, second, f"CREATE DATABASE own; GRANT ALL ON own.* TO job IDENTIFIED BY '{PASSWORD}'")
    until(STORE, "redis-cli -p 6400 PING")
    urls = [store.url for store in stores] + ["postgres://job@store:5440/own", "mysql://job@store:3310/own", "redis://store:6400"]
    assert resources(urls) == {"postgres/own", "mysql/own", "redis/keys", "redis_2/keys"}
    sh(STORE, f"{PSQL} own -p 5440 -c 'SELECT pg_promote()'; {second} -e 'SET GLOBAL read_only = 0'")
    assert len(resources(urls)) == len(urls)


def resources(urls):
    init(" ".join(urls))
    return set(re.findall(r'resource: "(.*?)"', sh(GATE, "cat fence.yaml; rm fence.*")))


def released_file(*listeners, locks=None):
    """The rules that 0.7.0 and 0.8.0 write. Each listener is a list of folders."""
    whole = {"store": {"kind": "file", "path": f"{DATA}/gate/fence.marks"}, "locks": [], "listeners": []}
    for at, folders in enumerate(listeners):
        name, rules = ["files", "files_2"][at], []
        for end, folder in zip(["", "_2"], folders, strict=False):
            fence = {"resource": f"{name}/{folder}", "token": {"header": "Fencing-Token"}}
            below, fold = {"path": f"/{folder}/{{*rest}}"}, {"fold_case": folder == "{folder}"}
            both = [fence, fence | {"path_from": {"header": "Destination"}}]
            rules.append({"name": f"move{end}", "match": below | {"methods": ["MOVE", "COPY"]}, "fences": both} | fold)
            rules.append({"name": f"job{end}", "match": below} | fence | fold)
            rules.append({"name": f"folder{end}", "match": {"path": f"/{folder}"}} | fence | fold)
            whole["locks"].append({"name": f"store-{at}{end}", "lock": locks[at] if locks else "nightly", "resource": fence["resource"]})
        keys = {"name": name, "bind": f"{GATE.address}:{8080 + at}", "allow": {"cidr": [f"{JOB1.address}/32"]}}
        whole["listeners"].append(keys | {"upstream": {"url": "http://store:9001", "host": "store:9001"}, "rules": rules})
    return whole


def check(text):
    FILE.write_text(text)
    return sh(GATE, "fencegate check -c fence.yaml 2>&1")


def refusal(text):
    FILE.write_text(text)
    return sh(GATE, "! fencegate check -c fence.yaml 2>&1")


def released():
    start_nginx()
    for listeners in [[["{folder}"]], [["items", "alias"]], [["items"], ["alias"]]]:
        whole = released_file(*listeners)
        items, alias = (f"http://{whole['listeners'][at]['bind']}" for at in (0, -1))
        assert WARNING in refusal(json.dumps({key: value for key, value in whole.items() if key != "locks"}))
        [cure] = re.findall(r'`resource: (".*?")`', refusal(json.dumps(whole)))
        # With the other cure, the resources keep their names. So this gate makes the marks that the file has had.
        assert "warning" not in check(json.dumps(whole).replace('"move', '"move_or_copy'))
        with serving():
            assert passes(34, alias, put("/alias/a")) and passes(33, items, put("/items/a"))
            del whole["locks"][1:]
            assert "warning" not in (said := check(re.sub(r'"files(_2)?/.*?"', cure, json.dumps(whole)))), said
            sh(GATE, "fencegate reload")
            assert not passes(33, alias, put("/alias/a")), "the cure has lost a mark"
            assert passes(34, alias, put("/alias/a")) and not passes(33, items, put("/items/a"))
            sh(GATE, "fencegate reload --forget-old-names")
            assert not passes(33, items, put("/items/a"))

    assert "warning" not in check(json.dumps(released_file(["items"], ["other"], locks=["nightly", "billing"])))
    assert "warning" not in check(json.dumps(released_file(["items"])))
    assert_one_fence([NAMED + "http://store:9001/alias"], put("/a"), "URL=${URL%/*}; " + put("/items/a"))


if __name__ == "__main__":
    main(http, webdav, buckets, sessions, released)
