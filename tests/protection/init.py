"""Does what `fencegate init` prints, up to a passing `verify`."""

import json
import os
import re
import shlex

from hosts import AS_SERVER, GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from servers import MARIADB, start_mariadb
from setting import DATA, PATIENCE

PASSWORD = "s3cret-of-the-job"


def mariadb_and_webdav():
    here = DATA / "store"
    start_mariadb()
    sh(STORE, MARIADB, f"CREATE DATABASE app; GRANT ALL ON app.* TO job IDENTIFIED BY '{PASSWORD}'")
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
        "include of-nginx; location / { dav_methods PUT DELETE MOVE; if ($arg_stranger) { return 401; } } } }"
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
    steps = Steps.begin(f"fencegate init --name nightly --jobs job1,job2 mysql://job@store/app {urls}", job)
    assert "Found MariaDB" in steps.text and "Found WebDAV" in steps.text, steps.text
    sh(STORE, MARIADB, steps.preparation)
    steps.assert_open()
    sh(STORE, MARIADB, "CREATE DEFINER = job VIEW app.seen AS SELECT * FROM app.runs")
    sh(STORE, MARIADB, steps.blocks[0] + "SELECT * FROM app.seen")
    sh(STORE, steps.lines("nft"))
    (here / "of-apache").write_text(steps.lines("<", "AuthMerging", "Require"))
    (here / "of-nginx").write_text(steps.lines("set ", "if "))
    for server, command in zip(servers, web, strict=True):
        server.terminate()
        server.wait(PATIENCE)
        start(STORE, command)
    until(GATE, f"curl --fail-early {urls}")
    steps.assert_closed()
    assert "401" in sh(GATE, "curl -X DELETE http://store:9002/nginx/today?stranger=1")
    assert sh(STORE, "cat www/*/*") == "job2" * 3
    # The lock's account can also make and use the tables for leases and runs.
    lock = re.search(r"--lock \S+ --name nightly", steps.hold)[0]
    assert sh(JOB1, f"fencegate hold {lock} --lease --no-via -- true 2>&1") == ""
    sh(JOB2, f"fencegate status {lock} --max-age 1h")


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
    job = """for URL in "$REDIS_URL --user job" $REDIS_URL_2 $REDIS_URL_3; do for KEY in a b c; do
        test $(redis-cli -c -p ${URL##*:} SET $KEY $WHO) = OK; done; done"""

    for at, url in enumerate(["redis://store:26379", "redis+sentinel://store:26379/main"]):
        assert "Found Redis with Sentinel" in sh(JOB1, f"fencegate init {url} -o {at}.yaml")
    urls = "redis://job@store redis://store:7001 redis://store:7011"
    steps = Steps.begin(f"fencegate init --name nightly --jobs job1,job2 {urls}", job)
    assert re.findall("Found (.*) at", steps.text) == ["Redis", "Redis with Sentinel", "a Redis Cluster"], steps.text
    lock_down = steps.lines("")
    assert attempt(GATE, f"REDISCLI_AUTH=typo\n{lock_down}").returncode != 0
    steps.assert_open()
    without_password = f"unset REDISCLI_AUTH; LOCK_URL=redis://:{PASSWORD}@store:7000; {steps.verify}"
    assert "Redis refuses the login" in sh(JOB1, f"! ({without_password})")
    for _ in range(2):
        sh(GATE, lock_down)
    steps.assert_closed()
    assert indented(sh(GATE, "fencegate lock-down")) == steps.lock_down
    sh(GATE, "\n".join(indented(sh(GATE, "fencegate lock-down --undo"))))
    steps.assert_open()
    sh(GATE, lock_down)
    steps.assert_closed()
    assert sh(JOB1, "redis-cli -h store GET a") == "job2\n"


def indented(text):
    return re.findall(r"^    (.*)", text, re.MULTILINE)


class Steps:
    """What `init` has printed."""

    def __init__(self, text, allowed_warning=None):
        self.text = text
        parts = [indented(part) for part in re.split(r"\n\d\. ", self.text)]
        _, [self.serve], preparation, [self.hold], self.lock_down, [self.verify] = parts
        self.preparation = "".join(f"{line}\n" for line in preparation)
        # The parts of the lock-down, as they are pasted.
        self.blocks = re.findall(r"(?m)(?:^    .*\n)+", re.split(r"\n\d\. ", self.text)[4])
        file = "/etc/fencegate/fencegate.yaml" if self.serve.startswith("systemctl") else self.serve.split()[-1]
        assert PASSWORD not in self.text + sh(GATE, f"cat {file}")
        for warning in re.findall("warning.*", sh(GATE, f"fencegate check -c {file} 2>&1")):
            assert allowed_warning and allowed_warning in warning, warning

    @classmethod
    def begin(cls, init, job, log=""):
        """Runs `init` and its gate, and gives the job to its hosts."""
        steps = cls(sh(GATE, init))
        steps.gate = start(GATE, f"sh -c 'exec {steps.serve} {log}'")
        until(GATE, f"fencegate health -c {steps.serve.split()[-1]} --ready --upstreams")
        for host in [JOB1, JOB2]:
            sh(host, "cat > job && chmod +x job", f"#!/bin/sh -e\n{job}\n")
        return steps

    def as_holder(self, token, script, catch=None, via=0):
        """A command that runs the script with this token, and with one of the printed gates in $URL or behind an address."""
        url = re.findall(r"--via \w+=(\S+)", self.hold)[via]
        way = f"--catch {catch}={url} --direct none" if catch else f"--via URL={url}"
        return f"fencegate hold --lock 'exec:echo {token}' --lock-name nightly {way} -- sh -ec {shlex.quote(script)}"

    def lines(self, *starts):
        return "".join(f"{line}\n" for line in self.lock_down if line.startswith(starts))

    def assert_open(self):
        sh(JOB1, f"WHO=job1 {self.hold}")
        places = json.loads(sh(JOB1, f"! {self.verify} --json"))["places"]
        assert len(places) == self.verify.count("--store"), places
        for place in places:
            assert [one["check"] for one in place["checks"] if one["result"] == "fails"] == ["direct-write"], place
            # The gate has no login to check where the URL has no user.
            assert place["checks"][-1]["result"] == "ok" or place["place"].startswith("http://"), place

    def with_a_paused_holder(self, meanwhile=lambda: None):
        """The first host's `hold` is paused, and the second takes over. Then the first job writes."""
        late = "sh -c 'kill -STOP $PPID; echo $PPID > paused; until [ -e go ]; do sleep 0.1; done; touch goes; WHO=late ./job'"
        paused = start(JOB1, shlex.join(["sh", "-c", self.hold.replace("-- ./job", f"--ttl 3s -- {late}")]))
        until(JOB1, "test -s paused")
        meanwhile()
        sh(JOB2, f"WHO=next {self.hold}")
        until(JOB1, "touch go && test -e goes && kill -CONT $(cat paused)")
        assert paused.wait(PATIENCE) == 76

    def assert_closed(self):
        for host in [JOB1, JOB2]:
            assert "fencegate hold" not in (said := sh(host, f"WHO={host.name} {self.hold} 2>&1")), said
        printed = sh(JOB2, f"{self.verify} 2>&1")
        assert printed.endswith("and so is a direct one with this login\n"), printed
        print(self.text, printed, sep="\n")


if __name__ == "__main__":
    main(mariadb_and_webdav, redis)
