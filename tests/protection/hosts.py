"""Does what `fencegate init` prints, with the stores, the gate and two jobs each on a host of its own.

Arguments: a scene, the folder with MinIO, and the program. The exit code is 77 if this machine has no sandbox.
"""

import asyncio
import json
import os
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

import sandbox
from network import Network
from setting import DATA, LOGS, PATIENCE

NETWORK = Network()
STORE, GATE, JOB1, JOB2 = map(NETWORK.add, ["store", "gate", "job1", "job2"])
PASSWORD = "s3cret-of-the-job"
AS_SERVER = " ".join(sandbox.NOT_AS_ROOT)
README = Path(__file__).parents[2] / "README.md"


def readme():
    administer = "psql -v ON_ERROR_STOP=1 -At -h /run/data -U admin -d app"
    sh(STORE, f"{AS_SERVER} initdb --no-sync --no-locale -A trust -U admin pg")
    rules = DATA / "store/pg/pg_hba.conf"
    rules.write_text("local all all trust\nhost all all all md5\n")
    sh(STORE, "openssl req -x509 -nodes -subj /CN=self-signed -keyout pg/server.key -out pg/server.crt")
    start(STORE, f"{AS_SERVER} postgres -D pg --ssl=on -h '*' -k {DATA} --dynamic_shared_memory_type=mmap")
    start(STORE, "env MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=administrator MINIO_UPDATE=off minio server minio")
    until(STORE, "createdb -h /run/data -U admin app")
    until(GATE, "mc alias set store http://store:9000 admin administrator && mc mb store/reports store/photos")
    sh(STORE, administer, "CREATE TABLE runs (who text); GRANT ALL ON runs TO public; GRANT ALL ON SCHEMA public TO public")
    for user, kind in [("job", "md5"), ("shop", "scram-sha-256")]:
        sh(STORE, administer, f"SET password_encryption = '{kind}'; CREATE USER {user} PASSWORD '{PASSWORD}'")
        sh(GATE, f"mc admin user add store {user} {PASSWORD} && mc admin policy attach store readwrite --user {user}")
    os.environ.update(PGPASSWORD=PASSWORD, AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD)
    job = """psql "$DATABASE_URL" -c "INSERT INTO runs VALUES ('$WHO')"
        echo $WHO | rclone rcat --s3-endpoint "$AWS_ENDPOINT_URL" :s3,env_auth,provider=Minio:reports/today"""

    section = README.read_text().split("\n## Protect a job\n")[1].split("\n## ")[0].replace("\\\n", "")
    first, *others = [" ".join(line.split()) for line in re.findall(r"^ *(fencegate .*)", section, re.MULTILINE)]
    steps = Steps(first, job)
    assert others == [steps.serve, steps.hold, steps.verify], (others, steps.text)
    sh(STORE, administer, steps.preparation)
    steps.assert_open()
    rules.write_text(steps.lines("host ") + rules.read_text())
    sh(STORE, administer, steps.lines("SELECT"))
    sh(GATE, steps.lines("echo", "KEY=", "mc "))
    steps.assert_closed()

    # The first host's `hold` is paused, and the second takes over. Then the first job writes.
    late = "sh -c 'kill -STOP $PPID; touch paused; until [ -e go ]; do sleep 0.1; done; touch goes; WHO=late ./job'"
    paused = start(JOB1, steps.hold.replace("-- ./job", f"--ttl 4s -- {late}"))
    until(JOB1, "test -e paused")
    sh(JOB2, f"WHO=next {steps.hold}")
    until(JOB1, f"touch go && test -e goes && kill -CONT {paused.pid}")
    assert paused.wait(PATIENCE) == 76
    assert sh(GATE, "mc cat store/reports/today") == "next\n"

    direct = "AWS_ENDPOINT_URL=http://store:9000 DATABASE_URL=postgres://shop@store/app"
    sh(JOB1, f"WHO=shop AWS_ACCESS_KEY_ID=shop {direct} ./job")
    assert sh(STORE, administer, "TABLE runs").split() == ["job1", "job1", "job2", "next", "shop"]
    assert sh(STORE, administer, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == "runs\n"
    assert sh(GATE, "mc find store/reports") == "store/reports/today\n"

    # A second gate on that host, for two buckets.
    os.environ.update(AWS_ACCESS_KEY_ID="shop", LOCK_URL="postgres://job@store/app_locks")
    sh(GATE, "mc mb store/logs")
    init = "fencegate init -o shop.yaml --name shop --jobs job1,job2 http://store:9000/photos http://store:9000/logs/shop"
    upload = job.splitlines()[1]
    steps = Steps(init, upload.replace("reports", "photos") + "\n" + upload.replace("reports", "logs/shop"))
    sh(GATE, steps.lines("echo", "KEY=", "mc "))
    steps.assert_closed()


def mariadb_and_webdav():
    here = DATA / "store"
    options = f"--no-defaults --datadir={here}/db --tmpdir={here} --innodb-log-file-size=4M"
    administer = f"mariadb --no-defaults -S {here}/socket -u root"
    sh(STORE, f"{AS_SERVER} mariadb-install-db {options} --skip-test-db --auth-root-authentication-method=normal")
    start(STORE, f"{AS_SERVER} mariadbd {options} --socket={here}/socket --skip-name-resolve")
    until(STORE, f"{administer} -e 'CREATE DATABASE app'")
    sh(STORE, administer, f"GRANT ALL ON app.* TO job IDENTIFIED BY '{PASSWORD}'")
    sh(STORE, "mkdir -p www/apache www/nginx www/rclone && touch of-apache of-nginx")
    modules = ["mpm_event", "authz_core", "authz_host", "dav", "dav_fs"]
    (here / "httpd.conf").write_text(
        "".join(f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n" for name in modules)
        + "DefaultRuntimeDir .\nPidFile httpd.pid\nErrorLog httpd.log\nServerName store\nListen 9001\nDavLockDB locks\n"
        + f"DocumentRoot www\n<Directory {here}/www>\nDav On\nRequire all granted\n</Directory>\nInclude of-apache\n"
    )
    temporary = "".join(f"{kind}_temp_path temp;" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (here / "nginx.conf").write_text(
        f"daemon off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} server {{ listen 9002; root www;"
        "location / { dav_methods PUT DELETE MOVE; include of-nginx; } } }"
    )
    web = [f"{AS_SERVER} apache2 -X -d {here} -f httpd.conf", f"{AS_SERVER} nginx -e stderr -p {here} -c nginx.conf"]
    servers = [start(STORE, command) for command in web]
    start(STORE, "rclone serve webdav www --addr :9003")
    urls = "http://store:9001/apache http://store:9002/nginx/ http://store:9003/rclone"
    until(GATE, f"curl --fail-early {urls}")
    os.environ.update(MYSQL_PWD=PASSWORD)
    job = """PORT=${DATABASE_URL##*:}
        mariadb -h 127.0.0.1 -P ${PORT%/*} -u job app -e 'CREATE OR REPLACE TABLE runs (n int)'
        for URL in $STORE_URL ${STORE_URL_2%/} $STORE_URL_3; do
            curl -f -X PUT -d $WHO $URL/new && curl -f -X MOVE -H 'Overwrite: T' -H "Destination: $URL/today" $URL/new
        done
        printf $WHO | rclone rcat --webdav-url ${STORE_URL_3%/*} :webdav:rclone/today"""

    assert "doesn't exist" in sh(JOB1, "fencegate init http://store:9001/typo")
    assert "as they reach it" in sh(STORE, "! fencegate init --jobs job1 mysql://job@localhost/app 2>&1")
    steps = Steps(f"fencegate init --name nightly --jobs job1,job2 mysql://job@store/app {urls}", job)
    assert "Found MariaDB" in steps.text and "Found WebDAV" in steps.text, steps.text
    sh(STORE, f"MYSQL_PWD= {administer}", steps.preparation.replace("THE PASSWORD OF THE JOB", PASSWORD))
    steps.assert_open()
    sh(STORE, f"MYSQL_PWD= {administer}", "CREATE DEFINER = job VIEW app.seen AS SELECT * FROM app.runs")
    sh(STORE, f"MYSQL_PWD= {administer}", steps.lines("RENAME", "GRANT") + "SELECT * FROM app.seen")
    sh(STORE, steps.lines("nft"))
    (here / "of-apache").write_text(steps.lines("<", "AuthMerging", "Require"))
    (here / "of-nginx").write_text(steps.lines("limit_except"))
    for server, command in zip(servers, web, strict=True):
        server.terminate()
        server.wait(PATIENCE)
        start(STORE, command)
    until(GATE, f"curl --fail-early {urls}")
    steps.assert_closed()
    assert sh(STORE, "cat www/*/*") == "job2" * 3


def redis():
    def server(port, *lines, mode=""):
        common = [f"port {port}", "protected-mode no", f"dbfilename {port}.rdb", "repl-diskless-sync-delay 0"]
        (DATA / f"store/{port}.conf").write_text("\n".join([*common, *lines]))
        start(STORE, f"redis-server {port}.conf {mode}")
        until(STORE, f"redis-cli -p {port} PING")

    os.environ.update(REDISCLI_AUTH=PASSWORD, LOCK_URL="redis://store:7000")
    login = [f"requirepass {PASSWORD}", f"masterauth {PASSWORD}"]
    server(7000, *login, "appendonly yes", "appendfsync always")
    server(6379, *login, f"user job on >{PASSWORD} ~* +@all")
    server(7001, *login)
    server(7002, *login, f"replicaof {STORE.address} 7001")
    until(STORE, "redis-cli -p 7002 ROLE | grep connected")
    server(26379, f"sentinel monitor main {STORE.address} 7001 1", f"sentinel auth-pass main {PASSWORD}", mode="--sentinel")
    for port in [7011, 7012, 7013]:
        server(port, *login, "cluster-enabled yes", f"cluster-config-file {port}.nodes")
    sh(STORE, f"redis-cli --cluster create {STORE.address}:701{{1,2,3}} --cluster-yes")
    until(STORE, "for PORT in 701{1,2,3}; do redis-cli -p $PORT CLUSTER INFO | grep state:ok; done")
    until(STORE, "redis-cli -p 26379 SENTINEL REPLICAS main | grep 7002")
    job = """for URL in $REDIS_URL $REDIS_URL_2 $REDIS_URL_3; do for KEY in a b c; do
        test $(redis-cli -c -p ${URL##*:} SET $KEY $WHO) = OK; done; done"""

    for at, url in enumerate(["redis://store:26379", "redis+sentinel://store:26379/main"]):
        assert "Found Redis with Sentinel" in sh(JOB1, f"fencegate init {url} -o {at}.yaml")
    urls = "redis://job@store redis://store:7001 redis://store:7011"
    steps = Steps(f"fencegate init --name nightly --jobs job1,job2 {urls}", job)
    assert re.findall("Found (.*) at", steps.text) == ["Redis", "Redis with Sentinel", "a Redis Cluster"], steps.text
    lock_down = steps.lines("KEY=", "printf", "redis-cli")
    assert attempt(GATE, f"REDISCLI_AUTH=typo\n{lock_down}").returncode != 0
    steps.assert_open()
    without_password = f"unset REDISCLI_AUTH; LOCK_URL=redis://:{PASSWORD}@store:7000; {steps.verify}"
    assert sh(JOB1, without_password).endswith("past the gate is unknown\n")
    sh(GATE, lock_down)
    steps.assert_closed()
    assert sh(JOB1, "redis-cli -h store GET a") == "job2\n"


class Steps:
    """What `init` has printed. Its gate runs."""

    def __init__(self, init, job):
        self.text = sh(GATE, init)
        parts = [re.findall(r"^    (.*)", part, re.MULTILINE) for part in re.split(r"\n\d\. ", self.text)]
        _, [self.serve], preparation, [self.hold], self.lock_down, [self.verify] = parts
        self.preparation = "\n".join(preparation)
        file = self.serve.split()[-1]
        assert PASSWORD not in self.text + sh(GATE, f"cat {file}")
        assert "warning" not in sh(GATE, f"fencegate check -c {file} 2>&1")
        start(GATE, self.serve)
        until(GATE, f"fencegate health -c {file} --ready --upstreams")
        for host in [JOB1, JOB2]:
            sh(host, "cat > job && chmod +x job", f"#!/bin/sh -e\n{job}\n")

    def lines(self, *starts):
        return "".join(f"{line}\n" for line in self.lock_down if line.startswith(starts))

    def assert_open(self):
        sh(JOB1, f"WHO=job1 {self.hold}")
        places = json.loads(sh(JOB1, f"! {self.verify} --json"))["places"]
        assert len(places) == self.verify.count("--store"), places
        for place in places:
            assert [one["check"] for one in place["checks"] if one["result"] == "fails"] == ["direct-write"], place

    def assert_closed(self):
        for host in [JOB1, JOB2]:
            assert "fencegate hold" not in sh(host, f"WHO={host.name} {self.hold} 2>&1")
        printed = sh(JOB2, f"{self.verify} 2>&1")
        assert printed.endswith("and so is a direct one with this login\n"), printed
        print(self.text, printed, sep="\n")


def attempt(host, script, text=""):
    command, folder = host.command("bash", "-ec", script), DATA / host.name
    return subprocess.run(command, input=text, cwd=folder, capture_output=True, text=True, timeout=PATIENCE, check=False)


def sh(host, script, text=""):
    done = attempt(host, script, text)
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}{(LOGS / 'all').read_text()[-3000:]}"
    return done.stdout


def until(host, script):
    deadline = time.monotonic() + PATIENCE
    while attempt(host, script).returncode != 0:
        assert time.monotonic() < deadline, sh(host, script)
        time.sleep(0.2)


def start(host, command):
    with (LOGS / "all").open("a") as log:
        words = host.command(*shlex.split(command))
        return subprocess.Popen(words, cwd=DATA / host.name, stdout=log, stderr=log, start_new_session=True)


def furnish(programs, fencegate):
    sandbox.furnish()
    (LOGS / "all").touch()
    (DATA / "fencegate").symlink_to(Path(fencegate).resolve())
    path = [DATA, *Path("/usr/lib/postgresql").glob("*/bin"), "/usr/bin:/usr/sbin", *Path(programs).glob("minio-*/bin")]
    os.environ.clear()
    os.environ.update(PATH=":".join(map(str, path)), HOME=str(DATA))
    asyncio.run(NETWORK.build())
    for host in NETWORK.hosts:
        (DATA / host.name).mkdir()
    names = "".join(f"{host.address} {host.name}\n" for host in NETWORK.hosts)
    sh(STORE, "cat > hosts && mount --bind hosts /etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n{names}")


if __name__ == "__main__":
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.getpid() == 1:
        furnish(*sys.argv[2:])
        {scene.__name__: scene for scene in [readme, mariadb_and_webdav, redis]}[sys.argv[1]]()
    elif why := sandbox.obstacle([]):
        print(why)
        sys.exit(77)
    else:
        sys.exit(sandbox.run([sys.executable, "-B", *sys.argv]))
