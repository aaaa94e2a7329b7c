"""Stores that trust an address or a certificate: `init` keeps that restriction or stops, and `verify` finds a gate that doesn't."""

import json
import os
import re

from accounts import MariaDb, Postgres, Redis, WebDav
from hosts import GATE, JOB1, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from servers import MARIADB, PSQL
from setting import DATA, PATIENCE

INIT = "fencegate init --name nightly --jobs job1 "


def stops(command, cure):
    assert cure in (said := sh(GATE, f"! {command} 2>&1")), said
    assert "fence." not in sh(GATE, "ls")


def certify(name, file):
    """A certificate of the authority in DATA."""
    new = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    sh(STORE, f"test -e ../ca.crt || {new} -subj /CN=authority -keyout ../ca.key -out ../ca.crt")
    extensions = f"-addext subjectAltName=DNS:{name} -addext basicConstraints=CA:FALSE"
    sh(STORE, f"{new} -CA ../ca.crt -CAkey ../ca.key -subj /CN={name} {extensions} -keyout {file}.key -out {file}.crt")


def stranger(words):
    """The exit code of `verify`, and the result of its check of a stranger."""
    done = attempt(JOB1, f"fencegate verify --json --yes {words}")
    [found] = [one for one in json.loads(done.stdout)["places"][0]["checks"] if one["check"] == "stranger"]
    print(done.stdout)
    return done.returncode, found["result"]


def addresses():
    postgres = Postgres()
    postgres.allow(f"host second job {GATE.address}/32 trust\n")
    MariaDb()
    Redis()
    sh(STORE, "redis-cli -a administrator ACL SETUSER open on nopass '~*' +@all")
    stops(INIT + "postgres://job@store/second", "without a password")
    stops(INIT + "mysql://admin@store/own", "only for this host")
    stops(INIT + MariaDb.url, "MYSQL_PWD")
    assert "trust" not in sh(GATE, "fencegate init -o local.yaml postgres://job@store/second")
    assert "can raise marks" in sh(GATE, INIT + "-o open.yaml redis://open@store")
    assert "credentials" not in sh(GATE, "cat open.yaml")
    os.environ.update(PGPASSWORD=PASSWORD, MYSQL_PWD=PASSWORD, REDISCLI_AUTH=PASSWORD)
    stops(INIT + "postgres://job@store/second", "takes a wrong one")
    stops(INIT + "redis://open@store", "takes a wrong one")
    assert "takes only these databases: own, postgres, template1." in sh(GATE, INIT + "-o r.yaml postgres://reader@store/own")
    steps = Steps.begin(INIT + "-o own.yaml " + Postgres.url, "")
    sh(STORE, f"{PSQL} own", "CREATE DATABASE later")
    postgres.allow(f"host later job {GATE.address}/32 trust\n")
    assert "require_password" in sh(JOB1, "! " + steps.as_holder(9, "PGPASSWORD= psql -w ${URL%/*}/later 2>&1"))
    assert json.loads(sh(GATE, "fencegate fences list --json"))["fences"] == []
    steps.gate.terminate()
    steps.gate.wait(PATIENCE)

    # A file that 0.7.0 has written, after its lock-down.
    postgres.allow(f"host second job {JOB1.address}/32 reject\n")
    sh(STORE, MARIADB, f"CREATE USER root@{GATE.address}; GRANT ALL ON *.* TO root@{GATE.address}")
    sh(STORE, MARIADB, f"RENAME USER job TO job@{GATE.address}; CREATE USER job ACCOUNT LOCK")
    sh(STORE, "redis-cli -a administrator ACL SETUSER job resetpass '>of-the-gate'")
    sh(GATE, "echo of-the-gate > fence.redis-password; cat > fence.yaml", RELEASED)
    start(GATE, "sh -c 'fencegate serve -c fence.yaml 2> gate.log'")
    until(GATE, "fencegate health --ready")
    for command in ["fencegate check -c fence.yaml 2>&1", "cat gate.log", "curl http://127.0.0.1:9901/api/v1/status"]:
        said = sh(GATE, command)
        for cure in ["username: USER", "basic: {", "allow: { cidr", "user: NAME", "`resource: ", f"{DATA}/gate/fence.marks"]:
            assert cure in said, (cure, said)
    for via in ["postgres://job@gate:5433/second", "mysql://job@gate:3307/own", "redis://job@gate:6380"]:
        store = re.sub(r"gate:\d+", "store", via)
        words = f"--lock postgres://job@store/own --name nightly --via URL={via}"
        assert stranger(f"{words} --store {store}") == (0, "warning")
        assert stranger(f"{words} --strict") == (0, "warning")
        assert stranger(f"{words} --strict --store {store}") == (1, "fails")
    elsewhere = "mkdir -p sub; cd sub; cp ../fence.redis-password .; fencegate {} -c ../fence.yaml 2>&1".format
    assert "marks beside the configuration" in sh(GATE, elsewhere("check"))
    assert "marks beside the configuration" in sh(GATE, f"! ({elsewhere('serve')})")
    assert "marks" not in sh(GATE, "ls sub")


def certificates():
    postgres = Postgres()
    Redis()
    WebDav()
    for name, file in [("store", "pg/server"), ("gate", "../gate/gate"), ("job", "../job")]:
        certify(name, file)
    postgres.allow("")
    os.environ.update(PGPASSWORD=PASSWORD, REDISCLI_AUTH=PASSWORD, FENCEGATE_STORE_PASSWORD=PASSWORD)
    url = f"'{Postgres.url}?sslmode=verify-full&sslrootcert=../ca.crt'"
    stops(f"{INIT}{url}'&sslcert=../job.crt&sslkey=../job.key'", "logs in with a certificate")
    stops(f"PGSSLCERT=../job.crt PGSSLKEY=../job.key {INIT}{url}", "logs in with a certificate")
    stops(f"{INIT}{url}'&sslcrl=revoked'", "sslcrl")
    stops(f"{INIT}{url}'&channel_binding=require'", "channel_binding")
    stops(f"{INIT}{url} postgres://job@store/second", "other options for TLS")
    stops(f"FENCEGATE_STORE_PASSWORD=typo {INIT}{WebDav.url}", "refuses the job's login")
    stops(f"{INIT}{url} --tls-cert ../job.crt --tls-key ../job.key", GATE.address)
    assert "the way to the gate has none" in sh(GATE, f"{INIT}{url} -o plain.yaml")
    sh(GATE, f"cd /; fencegate check -c {DATA}/gate/plain.yaml")

    job = 'psql $DATABASE_URL -c "TABLE t"; redis-cli -e -p ${REDIS_URL##*:} --user job GET own; curl -fu job:$PGPASSWORD $STORE_URL/a'
    steps = Steps.begin(f"{INIT}{url} {Redis.url} {WebDav.url} --tls-cert gate.crt --tls-key gate.key", job)
    assert steps.lines("hostssl").endswith(" scram-sha-256\n"), steps.text
    sh(STORE, f"{PSQL} own", steps.preparation)
    assert "certificate" in sh(JOB1, f"! {steps.hold} 2>&1")
    os.environ.update(SSL_CERT_FILE=f"{DATA}/ca.crt")
    steps.assert_open()
    certify("another", "pg/server")
    postgres.allow("")
    assert "certificate" in sh(JOB1, f"! {steps.hold.split('--via')[0].replace('--strict --exact', '')} --try -- true 2>&1")


RELEASED = """store: { kind: file, path: "./fence.marks" }   # the highest tokens: never delete or restore it
listeners:
  - name: postgres
    bind: "192.0.2.12:5433"
    protocol: postgres
    upstream: { url: "postgres://store?sslmode=disable" }
    rules:
      - { name: job, match: { database: "second" }, resource: "postgres/second", token: { startup_option: fencegate.token } }
  - name: mysql
    bind: "192.0.2.12:3307"
    protocol: mysql
    upstream: { url: "mysql://store?sslmode=DISABLED" }
    rules:
      - { name: job, match: { database: "own" }, resource: "mysql/own", token: { connection_attribute: fencing_token } }
  - name: mysql_2
    bind: "192.0.2.12:3308"
    protocol: mysql
    upstream: { url: "mysql://store?sslmode=DISABLED" }
    rules:
      - { name: job, match: { database: "second" }, resource: "mysql_2/second", token: { connection_attribute: fencing_token } }
  - name: redis
    bind: "192.0.2.12:6380"
    protocol: redis
    upstream:
      url: "redis://store:6379"
      credentials:
        username: "job"
        password_file: "./fence.redis-password"
        allow: { cidr: ["192.0.2.13/32"] }
    rules:
      - { name: job, match: { keys: "*" }, resource: "redis/keys", token: { connection: true } }
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "http://store:9002"
    rules:
      - { name: job, match: { path: "/own/{*rest}" }, resource: "files/own", token: { header: Fencing-Token } }
"""

if __name__ == "__main__":
    main(addresses, certificates)
