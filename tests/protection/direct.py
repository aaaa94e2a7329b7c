"""`verify` and `bypass` find a store open if the job's own client can write to it. `--strict` fails if they can't tell."""

import os
import sys

from accounts import Postgres
from hosts import GATE, JOB1, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from servers import MARIADB, start_mariadb
from setting import DATA, PATIENCE
from widening import INIT, certify


def start_lock():
    start(STORE, "redis-server --port 7000 --protected-mode no --appendonly yes --appendfsync always")
    until(JOB1, "redis-cli -h store -p 7000 PING")
    os.environ.update(LOCK_URL="redis://store:7000")


def verify(steps, store, more=""):
    """The exit code, the line of the direct write, and the last line."""
    done = attempt(JOB1, f"{steps.verify.split('--store')[0].replace('--strict', '')} --store '{store}' {more}")
    [line] = [line for line in done.stdout.splitlines() if " direct-write  " in line] or sys.exit(done)
    return done.returncode, line.strip(), done.stdout.splitlines()[-1]


def assert_open(steps, store):
    code, line, last = verify(steps, store)
    assert code == 1 and "is open" in line and last.startswith("not verified"), (store, code, line, last)
    assert (said := sh(JOB1, f"! fencegate bypass --store '{store}'")).startswith("open"), (store, said)


def assert_unknown(steps, store, why):
    for flag, wanted in [("", 0), ("--strict", 1)]:
        code, line, last = verify(steps, store, flag)
        assert code == wanted and line.startswith("not checked") and why in line, (store, code, line)
        assert "direct-write" in last and not last.startswith("verified"), last


def garage():
    program = f"{sys.argv[2]}/garage/bin/garage -c garage.toml"
    sh(STORE, "cat > garage.toml", GARAGE)
    start(STORE, f"{program} server")
    start_lock()
    os.environ.update(AWS_ACCESS_KEY_ID="GK" + "1" * 24, AWS_SECRET_ACCESS_KEY="2" * 64)
    until(STORE, f"{program} layout assign -z a -c 1G $({program} node id -q | cut -c -16)")
    allow = "bucket allow --read --write own --key $AWS_ACCESS_KEY_ID"
    for words in ["layout apply --version 1", "key import --yes $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY", "bucket create own", allow]:
        until(STORE, f"{program} {words}")
    # Without a bucket in its URL, the gate passes the job's own signature on.
    for file, path in [("signs", "/own"), ("passes", "")]:
        steps = Steps.begin(f"{INIT} -o {file}.yaml http://store:3900{path}", "")
        for region in ["", "eu-west-1"]:
            os.environ.update(AWS_REGION=region)
            assert_open(steps, "http://store:3900/own")
        steps.verify = steps.verify.replace("BUCKET", "own")
        assert "1 check failed" in sh(JOB1, f"! {steps.verify}")
    sh(STORE, steps.lines("nft"))
    assert "--strict" in steps.verify and "\nverified" in sh(JOB1, steps.verify)


def redis():
    start_lock()
    certify("store", "store")
    certify("job", "../job")
    tls = "port 0\ntls-port 6379\ntls-cert-file store.crt\ntls-key-file store.key\ntls-ca-cert-file ../ca.crt\ntls-auth-clients no\n"
    users = "".join(f"user {user} on >{PASSWORD} ~* +@all\n" for user in ["job", "other"])
    sh(STORE, "cat > redis.conf", f"{tls}{users}requirepass administrator\n")
    start(STORE, "redis-server redis.conf")
    client = "redis-cli -h store --tls --cacert ../ca.crt --cert ../job.crt --key ../job.key -a administrator"
    until(STORE, f"{client} PING")
    os.environ.update(REDISCLI_AUTH=PASSWORD)
    sh(STORE, f"redis-cli -p 7000 CONFIG SET requirepass {PASSWORD}")
    url = "rediss://job@store?ssl_ca_certs=../ca.crt"
    steps = Steps.begin(f"{INIT} --jobs job2 '{url}'", "redis-cli -e -p ${REDIS_URL##*:} --user job SET a 1")
    steps.assert_open()
    assert_open(steps, url)
    for mistyped in ["jbo@", "job:typo@"]:
        assert "is open" in verify(steps, url.replace("job@", mistyped), "--strict")[1]
    assert_unknown(steps, "rediss://store", "ssl_ca_certs")
    assert_unknown(steps, "rediss://store?ssl_cert_reqs=none", "certificate")
    assert_unknown(steps, url.replace("store", STORE.address), "certificate")
    sh(GATE, "export REDISCLI_AUTH=administrator\n" + steps.lines(""))
    steps.assert_closed()
    other = f"rediss://store?ssl_ca_certs=../ca.crt&db=2&username=other&password={PASSWORD}"
    assert_open(steps, other)
    sh(STORE, f"{client} CONFIG SET tls-auth-clients yes")
    assert_open(steps, other + "&ssl_certfile=../job.crt&ssl_keyfile=../job.key")


def databases():
    """The gate's host logs in with a password, and the job's host also needs its certificate."""
    start_lock()
    postgres = Postgres()
    certify("store", "pg/server")
    certify("job", "../job")
    sh(STORE, f"echo \"ssl_ca_file = '{DATA}/ca.crt'\" >> pg/postgresql.conf")
    postgres.allow(f"hostssl own job {JOB1.address}/32 cert\nhost own job {JOB1.address}/32 reject\n")
    start_mariadb(f"--ssl-ca={DATA}/ca.crt --ssl-cert={DATA}/store/pg/server.crt --ssl-key={DATA}/store/pg/server.key")
    grant = f"GRANT ALL ON own.* TO {{}} IDENTIFIED BY '{PASSWORD}'".format
    sh(STORE, MARIADB, f"CREATE DATABASE own; {grant('job')}; {grant(f'job@{JOB1.address}')} REQUIRE X509")
    os.environ.update(PGPASSWORD=PASSWORD, MYSQL_PWD=PASSWORD)
    usual = {
        "postgres": "mkdir ~/.postgresql; for END in crt key; do cp ../job.$END ~/.postgresql/postgresql.$END; done",
        "mysql": "printf '[mysql]\\nloose-ssl-cert=../job.crt\\nssl-key=../job.key\\n' > ~/.my.cnf",
    }
    for scheme, option in [("postgres", "sslrootcert"), ("mysql", "ssl_ca")]:
        steps = Steps.begin(f"{INIT} -o {scheme}.yaml {scheme}://job@store/own", "")
        steps.verify = f"fencegate verify --lock $LOCK_URL --name{steps.verify.split('--name')[1]}"
        url = f"{scheme}://store/own?user=job&connect_timeout=9&{option}=../ca.crt"
        assert_open(steps, url + "&sslcert=../job.crt&sslkey=../job.key")
        assert_unknown(steps, url.replace("store", STORE.address) + "&sslmode=verify-ca", "certificate")
        sh(JOB1, usual[scheme])
        assert_open(steps, url)
        steps.gate.terminate()
        steps.gate.wait(PATIENCE)


def firewall():
    """Of a cluster's nodes that don't answer, a gate can only confirm its listener's own."""
    start_lock()
    for port in [7011, 7012, 7013]:
        start(STORE, f"redis-server --port {port} --protected-mode no --cluster-enabled yes --cluster-config-file {port}.nodes")
        until(STORE, f"redis-cli -p {port} PING")
    sh(STORE, f"redis-cli --cluster create {STORE.address}:701{{1,2,3}} --cluster-yes")
    until(STORE, "for PORT in 701{1,2,3}; do redis-cli -p $PORT CLUSTER INFO | grep state:ok; done")
    steps = Steps.begin(f"{INIT} redis://store:7011", "redis-cli -c -u $REDIS_URL SET a 1")
    sh(JOB1, "! " + steps.lines("fencegate bypass"))
    sh(STORE, steps.lines("nft"))
    sh(JOB1, f"{steps.lines('fencegate bypass')}{steps.hold}; {steps.verify}")
    assert_unknown(steps, "redis://store:7011,store:7099", "another address")


GARAGE = f"""metadata_dir = "meta"
data_dir = "blocks"
db_engine = "sqlite"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:3901"
rpc_public_addr = "127.0.0.1:3901"
rpc_secret = "{"0" * 64}"
[s3_api]
s3_region = "garage"
api_bind_addr = "0.0.0.0:3900"
"""

if __name__ == "__main__":
    main(garage, redis, databases, firewall)
