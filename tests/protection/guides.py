"""Follows the README, the guides and the runbook for a restored lock service, with real stores.

tests/clusters runs the guide for clusters, tests/pools the recipes for pools, and tests/clients/lock_down.rs
those for a lock-down.
"""

import json
import os
import re
import shlex
import shutil
import signal
import sys
import textwrap

from guide import ROOT, Guide
from hosts import GATE, JOB1, STORE, attempt, main, sh, start, until, use_project_python
from init import PASSWORD, Steps
from lock_guide import only_the_lock
from servers import ACCESS, PSQL, start_minio, start_postgres
from setting import DATA, LOGS, PATIENCE


def readme():
    guide = Guide("README.md")
    assert list(guide.blocks)[:3] == ["cargo run -- demo\n", ".ci/test\n", "cargo install --locked --path .\n"]
    assert "REFUSED" in guide.run(GATE, "demo", lambda command: command.replace("cargo run --", "fencegate"))
    # .ci/bare and .ci/install run these two.
    guide.used |= set(list(guide.blocks)[1:3])
    _, gate = first_gate(guide)
    guide.assert_all_used()
    assert "folder/scratch" in sh(GATE, "curl -fsS 127.0.0.1:9901/api/v1/fences")

    gate.terminate()
    assert gate.wait(PATIENCE) == 0
    start_etcd()
    in_etcd = re.search("`(store: .*)`", (ROOT / guide.page).read_text())[1]
    guide.save(GATE, "fence.yaml", change=lambda text: re.sub("store: .*", in_etcd, text, count=1))
    start(GATE, "fencegate serve -c fence.yaml")
    until(GATE, "fencegate health --ready")
    put = "curl -s -o /dev/null -w '%{{http_code}}' -X PUT -d {0} -H 'Fencing-Token: {0}' 127.0.0.1:8080/reports/today".format
    assert [sh(GATE, put(token)) for token in (34, 33)] == ["201", "412"]
    assert "folder/reports" in sh(GATE, "etcdctl get --prefix /fencegate/files/")


def other_pages():
    rclone, _ = first_gate()
    start_etcd()
    sh(GATE, "cp fence.yaml new.yaml")
    Guide("docs/hold.md").run(GATE, "--claim")
    assert sh(GATE, "cat files/reports/today") == "sums"
    Guide("docs/protocols.md").run(GATE, "Fencegate-Claim")
    assert "nothing differs" in sh(GATE, Guide("docs/operating.md").text("--against"))
    assert "folder/scratch" in sh(GATE, Guide("docs/runbooks.md").text("fencegate explain"))
    until(GATE, Guide("docs/api.md").text("/events").strip() + " -m 2 | grep ownership")

    # A new holder waits for half an upload that rclone may still write.
    rclone.send_signal(signal.SIGSTOP)
    curl = "curl -m 1 http://127.0.0.1:8080/scratch/report"
    assert attempt(GATE, f"{curl} -X PUT -d half -H 'Content-Length: 9' -H 'Fencing-Token: 34'").returncode == 28
    assert attempt(GATE, f"{curl} -I -H 'Fencegate-Claim: PUT' -H 'Fencing-Token: 35'").returncode == 28


def pools():
    start_postgres("shop")
    start(STORE, "redis-server")
    until(STORE, "redis-cli ping")
    orders = "CREATE TABLE orders (id serial, paid int); INSERT INTO orders VALUES (7, 0); ALTER TABLE orders OWNER TO app"
    sh(STORE, f"{PSQL} shop", f"CREATE USER app PASSWORD 'secret'; ALTER DATABASE shop OWNER TO app; {orders}")
    use_project_python()
    os.environ.update(PYTHONPATH=f"{sys.argv[2]}/pools-python")

    guide = Guide("docs/pools.md")
    sh(STORE, "cat > fence.yaml", guide.text("listeners:"))
    sh(STORE, f"{PSQL} shop", guide.text("CREATE USER gate").split("-- In MariaDB")[0])
    guide.run(STORE, "fencegate serve")
    guide.run(STORE, "fencegate guard")
    guide.run(STORE, "fencegate verify")
    guide.assert_all_used("sh", "sql", "yaml", "text")
    assert (ROOT / "examples/fence.yaml").read_text().startswith(guide.text("listeners:"))
    sh(STORE, f"fencegate guard postgres orders 'order/{{id}}' --remove | {PSQL} shop")
    with_three_users(ROOT / "examples/recipes")


def with_three_users(recipes):
    """The setup for pools that needs no guard."""
    for name in ["token.lua", "locks.py", "with_sqlalchemy.py", "totals.py"]:
        shutil.copy(recipes / name, DATA / "store")
    configuration = (recipes / "fence.yaml").read_text()
    rules = "rules:\n" + textwrap.indent((recipes / "web-rule.yaml").read_text(), " " * 6)
    said = sh(STORE, "cat > fence.yaml && fencegate check -c fence.yaml 2>&1", configuration.replace("rules:\n", rules, 1))
    assert "one lock service" in said and "by a prefix" not in said, said
    # The running gate has only the first listener.
    sh(STORE, "sed -i '/name: mysql/,$d' fence.yaml && fencegate reload")
    url = "postgresql+psycopg://app:secret@127.0.0.1:5433/shop"
    sh(STORE, f"DATABASE_URL={url} python3 -c 'from with_sqlalchemy import pay; pay(7, 10)'")
    sh(STORE, f"{PSQL} shop", (recipes / "users.sql").read_text())
    assert sh(STORE, "python3 totals.py") == "10\n"
    psql = 'psql postgres://{}:secret@127.0.0.1:{}/shop -c BEGIN -c "{}" 2>&1'.format
    assert "stale-token" in sh(STORE, "! " + psql("app", 5433, "SET LOCAL fencegate.resource = 'order/7'; SET LOCAL fencegate.token = '1'"))
    assert "permission denied" in sh(STORE, "! " + psql("web", 5432, "UPDATE orders SET paid = 0"))
    assert "missing-token" in sh(STORE, "! " + psql("app", 5433, "UPDATE orders SET paid = 0"))
    sh(STORE, psql("migrate", 5432, "ALTER TABLE orders ADD note text; COMMIT"))
    sh(STORE, psql("web", 5433, "INSERT INTO orders DEFAULT VALUES; COMMIT"))


def election():
    first_gate()
    guide = Guide("docs/election.md")
    guide.save(GATE, "indexer")
    guide.run(GATE, "chmod")
    guide.run(GATE, "etcdctl del")
    assert "its token is 2\n" in (LOGS / "all").read_text()
    guide.run(GATE, "Fencing-Token")
    _, first, second = guide.background
    assert first.wait(PATIENCE) == 76 and second.poll() is None
    guide.assert_all_used()


def own_api():
    guide = Guide("docs/own-api.md")
    use_project_python()
    shutil.copy(ROOT / "examples/api/shop.py", DATA / "gate")
    assert all("-c FILE" in sh(GATE, f"! fencegate {words} 2>&1") for words in ["serve", "check", "explain GET /", "lock-down"])
    guide.save(GATE, "fence.yaml")
    assert "ok" in sh(GATE, "fencegate check")
    for part in ["fencegate explain", "shop.py &", "HOLD=", "$OLD", "fencegate verify"]:
        guide.run(GATE, part)
    marks = sh(GATE, "etcdctl get --prefix --keys-only /fencegate/shop/")
    assert set(re.findall(r"order/\w+", marks)) == {"order/7", "order/8"}, marks

    def under(lock, request):
        job = f"curl -sS --fail-with-body {request}"
        return attempt(GATE, f"fencegate hold --lock etcd://127.0.0.1:2379 --name {lock} --via API=http://127.0.0.1:8080 -- sh -c {shlex.quote(job)}").stdout

    def direct(request, fields=""):
        return sh(GATE, f"API=http://127.0.0.1:8080; curl -sS {fields} {request}")

    # A batch needs each of its locks.
    assert "wrong-lock" in under("order/7", "--json @batch.json $API/orders/batch")
    for request, state in [
        ("-X PUT -d open $API/orders/007", "open"),
        ("-H 'X-Order: 07' -X POST $API/payments", "paid"),
        ("""--json '{"order": "7"}' $API/refunds""", "refunded"),
        ("$API/cancel?order=7", "cancelled"),
    ]:
        before = direct("$API/orders/7")
        assert "wrong-lock" in under("order/8", request) and "wrong-lock" in direct(request, "-H 'Fencing-Token: 999'")
        assert "stale-token" in direct(request, "-H 'Fencing-Token: 2' -H 'Fencing-Lock: order/7'")
        assert "urn:fencegate:" in direct(request) and direct("$API/orders/7") == before
        assert under("order/7", request) == '"ok"\n' and direct("$API/orders/7") == f'"{state}"\n'
    assert "bad-request" in under("order/7", "-X PUT -d open $API/orders/0_7")
    assert "unmatched-write" in under("order/7", "-d 7 $API/returns")
    guide.assert_all_used()


def data_lake():
    start_minio("lake")
    start_etcd(STORE)
    os.environ.update(AWS_ACCESS_KEY_ID="admin", AWS_SECRET_ACCESS_KEY="administrator", AWS_EC2_METADATA_DISABLED="true")
    (DATA / ".cargo/bin/aws").symlink_to(f"{sys.argv[2]}/awscli/bin/aws")
    guide = Guide("docs/data-lake.md")
    guide.save(STORE, "lake.yaml")
    for part in ["fencegate serve", "HOLD=", "fences list", "fencegate verify"]:
        guide.run(STORE, part)
    assert sh(GATE, "mc find store/lake").split() == ["store/lake/old/a.csv", "store/lake/report/a.csv"]
    guide.assert_all_used()


def lock_down():
    start_postgres("app")
    users = f"CREATE USER job PASSWORD '{PASSWORD}'; CREATE USER shop PASSWORD '{PASSWORD}';"
    sh(STORE, f"{PSQL} app", users + "GRANT ALL ON SCHEMA public TO public; CREATE DATABASE app_locks OWNER job")
    os.environ.update(PGPASSWORD=PASSWORD)
    Steps.begin("fencegate init --name nightly --jobs job1 postgres://job@store/app", "")
    own, other = (start(JOB1, f"psql postgres://{user}@store/app -c 'SELECT pg_sleep(600)'") for user in ["job", "shop"])
    sleepers = f"{PSQL} app -c \"SELECT usename FROM pg_stat_activity WHERE wait_event = 'PgSleep'\""
    until(STORE, f"test $({sleepers} | wc -l) = 2")

    guide = Guide("docs/lock-down.md")
    guide.run(JOB1, "# fails")
    ACCESS.write_text(guide.text("host  app").replace("10.0.0.5", GATE.address) + ACCESS.read_text())
    sh(STORE, f"{PSQL} app", guide.text("pg_reload_conf").replace("10.0.0.5", GATE.address))
    own.wait(PATIENCE)
    guide.run(JOB1, "fencegate verify")
    assert other.poll() is None, "the recipe has ended another application's session"
    sh(JOB1, "psql postgres://shop@store/app -c 'CREATE TABLE goes_on ()'")
    guide.assert_all_used("sh")


def going_live():
    guide = Guide("docs/going-live.md")
    use_project_python()
    shutil.copy(ROOT / "examples/api/shop.py", DATA / "gate")
    guide.save(GATE, "fence.yaml", "work.sh")
    (DATA / "gate/rules.yaml").write_text(textwrap.indent(guide.text("# rules.yaml"), "    "))
    assert "warning" not in sh(GATE, "fencegate check 2>&1")
    for part in ["shop.py &", "env API=", "# fails: not ready", "--suggest\n", "cat rules.yaml", "sed -i"]:
        guide.run(GATE, part)
    assert "has refused: stale-token" in sh(GATE, "fencegate traffic")
    guide.assert_all_used()


def restored_lock_service():
    sh(GATE, "mkdir -p files/reports")
    start(GATE, "rclone serve webdav files --addr 127.0.0.1:9000")
    until(GATE, "curl http://127.0.0.1:9000")
    Steps.begin("fencegate init --name nightly http://127.0.0.1:9000/reports", "")
    etcd = start_etcd()
    job = """fencegate hold --lock etcd://127.0.0.1:2379 --name nightly --via STORE=http://127.0.0.1:8080 -- \
        sh -c 'curl -f -X PUT -d sums $STORE/reports/today'"""
    sh(GATE, f"etcdctl snapshot save backup && for n in $(seq 20); do etcdctl put other $n; done && {job}")
    etcd.kill()
    etcd.wait()
    sh(GATE, "rm -r default.etcd && etcdctl snapshot restore backup")
    start_etcd()
    assert "stale-token" in sh(GATE, f"! {job} 2>&1")

    guide = Guide("docs/runbooks.md")
    assert "add it and reload" in sh(GATE, "! fencegate fences reset-service store-1 --reason early 2>&1")
    config = sh(GATE, "cat fence.yaml").replace("store-1,", f"store-1, {guide.text('confirm').strip()},")
    sh(GATE, "cat > fence.yaml && fencegate reload", config)
    [old] = json.loads(sh(GATE, "fencegate fences list --json"))["fences"]

    def unasked(command):
        return command.replace("folder/reports", old["resource"]) + " --yes" * ("reset" in command)

    guide.run(GATE, "reset-service", unasked)
    sh(GATE, job)
    assert "unknown-token" in sh(GATE, f"curl -X PUT -H 'Fencing-Token: {old['highest']}' http://127.0.0.1:8080/reports/today")
    sh(GATE, f"fencegate fences raise {old['resource']} 999 && ! {job}")
    guide.run(GATE, "fences reset ", unasked)
    sh(GATE, job)
    guide.assert_all_compared()


def first_gate(guide=None):
    """Runs the README's example. Returns the processes of the store and the gate."""
    guide = guide or Guide("README.md")
    guide.save(GATE, "fence.yaml")
    guide.run(GATE, "fencegate serve")
    return guide.background


def start_etcd(host=GATE):
    etcd = start(host, "etcd")
    until(host, "etcdctl get nothing")
    return etcd


if __name__ == "__main__":
    main(readme, other_pages, only_the_lock, pools, election, own_api, data_lake, lock_down, going_live, restored_lock_service)
