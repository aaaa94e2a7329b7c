"""Follows `fencegate init` at the imitations of providers.py, up to a passing `verify --strict`."""

import json
import os
import re
import sys

import providers
import sts
from guide import Guide
from hosts import AS_SERVER, GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps, indented
from providers import CA, A, B, C, Postgres, certify, point, start_nginx, start_redis
from servers import MARIADB
from setting import DATA, PATIENCE
from unit import install_unit

INIT = "fencegate init --name nightly --jobs job1,job2 "
INSERT = """psql $DATABASE_URL -c "INSERT INTO runs VALUES ('$WHO')" """


def stops(command):
    """Returns what `init` has said."""
    said = sh(GATE, f"! {command} 2>&1")
    assert "Nothing was written" in said and "fence." not in sh(GATE, "ls"), said
    return said


def close_network(steps):
    assert "the lock can't live there" in steps.text and "security group" in steps.text, steps.text
    assert attempt(STORE, f"{AS_SERVER} sh", steps.lines("nft")).returncode != 0
    steps.assert_open()
    for _ in range(2):
        sh(STORE, steps.lines("nft"))
    steps.assert_closed()
    assert_printed_again(steps)


def assert_printed_again(steps):
    """The file alone gives the lines that `init` has printed."""
    again = indented(sh(GATE, f"fencegate lock-down -c {steps.serve.split()[-1]}"))
    assert again == [line for line in steps.lock_down if not line.startswith("fencegate bypass")], again


def rds():
    providers.prepare()
    os.environ.update(PGPASSWORD=PASSWORD)
    server = Postgres("rds_superuser")
    url = f"'postgres://job@db/app?sslmode=verify-full&sslrootcert={CA}'"

    # The usual steps, as an administrator who is no superuser.
    steps = Steps(sh(GATE, f"{INIT} {url}'&ssl_min_protocol_version=TLSv1.3' --lock-down account -o usual.yaml"))
    assert "doesn't follow these options: ssl_min_protocol_version" in steps.text, steps.text
    psql = "PGPASSWORD={0} psql -h db -U {0} postgres".format
    assert attempt(GATE, psql("nobody"), steps.preparation).returncode == 3
    for _ in range(2):
        sh(GATE, psql("admin"), steps.preparation)
    assert attempt(GATE, psql("nobody"), steps.preparation).returncode != 0
    assert "permission denied" in sh(JOB1, "! PGPASSWORD=nobody psql -h db -U nobody app_locks 2>&1")
    sh(JOB1, steps.hold.split(" --via")[0].replace("--strict --exact", "--no-via") + " -- true")
    assert attempt(GATE, psql("admin"), steps.lines("\\set", "DO")).returncode == 3
    assert "lacks the lines" in sh(STORE, f"! psql -h {DATA}/store/pg -U provider app 2>&1", steps.lines("\\set", "DO"))

    guide = Guide("docs/hosted-stores.md")
    guide.run(GATE, "fencegate init", lambda command: command.replace("FILE", str(CA)) + " -o guide.yaml")
    guide.assert_all_used()

    steps = Steps.begin(INIT + url, INSERT)
    assert "pg_hba.conf" not in steps.text, steps.text
    close_network(steps)
    steps.with_a_paused_holder(meanwhile=server.fail_over)
    assert server.as_provider("TABLE runs", "app", "standby").split() == ["job1", "job1", "job2", "next"]
    steps.assert_closed()


def cloud_sql():
    providers.prepare()
    os.environ.update(PGPASSWORD=PASSWORD)
    server = Postgres("cloudsqlsuperuser", subject="project:instance", name=None)
    url = f"postgres://job@{A}/app?sslrootcert={CA}&sslmode=verify-ca"
    sh(JOB1, f"psql '{url}' -c ''")
    assert "sslmode=verify-ca&uselibpqcompat=true" in stops(f"{INIT} '{url}'")
    stops(f"{INIT} '{url.replace('verify-ca', 'verify-full')}&uselibpqcompat=true'")
    sh(GATE, "openssl req -x509 -nodes -subj /CN=other -keyout other.key -out other.crt")
    stops(f"{INIT} '{url.replace(str(CA), 'other.crt')}&uselibpqcompat=true'")
    steps = Steps.begin(f"{INIT} '{url}&uselibpqcompat=true'", INSERT)
    close_network(steps)
    steps.with_a_paused_holder()
    assert "late" not in server.as_provider("TABLE runs", "app")
    without_authority = "sed -E 's/,? *tls: \\{[^}]*\\}//' fence.yaml > open.yaml; ! fencegate check -c open.yaml 2>&1"
    assert "needs your own in tls.ca_file" in sh(GATE, without_authority)


def mariadb():
    providers.prepare()
    providers.start_mariadb_without_root()
    os.environ.update(MYSQL_PWD=PASSWORD)
    client = "mariadb -h db --skip-ssl-verify-server-cert --ssl -u job my_app"
    sh(JOB1, client, "CREATE TABLE runs (who text); CREATE PROCEDURE run(who text) INSERT INTO runs VALUES (who)")
    url = f"mysql://job@db/my_app?ssl-ca={CA}&ssl-mode=VERIFY_CA"
    assert "ssl_verify_identity=false" in stops(f"{INIT} '{url}'")
    through = "PORT=${DATABASE_URL##*:}; AT=\"-h 127.0.0.1 -P ${PORT%/*} -u job my_app\"; "
    steps = Steps.begin(f"{INIT} '{url}&ssl_verify_identity=false'", through + """mariadb $AT -e "CALL run('$WHO')" """)
    assert re.search("Warning: .* can't dump its routines.*\n.*\n    SET", steps.text), steps.text
    as_user = "MYSQL_PWD={0} mariadb -h db --skip-ssl-verify-server-cert -u {0}".format

    for step, check in [(steps.preparation, lambda: None), (steps.lines(""), steps.assert_open)]:
        assert attempt(GATE, as_user("weak"), step).returncode == 1
        # As at a terminal, where the client goes on.
        attempt(GATE, as_user("weak") + " --force", step)
        check()
        for _ in range(2):
            sh(GATE, as_user("admin"), step)
    sh(GATE, as_user("admin"), steps.preparation)
    assert "denied" in sh(JOB1, "! MYSQL_PWD= mariadb -h db --skip-ssl-verify-server-cert --ssl -u job_lock 2>&1")
    assert "fencegate_locked" not in sh(STORE, MARIADB, "SELECT user FROM mysql.user")
    steps.assert_closed()
    steps.with_a_paused_holder()
    assert "late" not in sh(STORE, MARIADB, "SELECT * FROM my_app.runs")

    # The cure of the warning.
    again = "mariadb $AT -e 'CREATE OR REPLACE PROCEDURE run(who text) SELECT who'; mariadb-dump --routines $AT"
    sh(JOB1, "cat > job", f"#!/bin/sh -e\n{through}{again}")
    assert "SELECT who" in sh(JOB1, steps.hold)
    sh(GATE, as_user("admin"), way_back())
    sh(JOB1, client, "SELECT * FROM runs")


def way_back():
    return "\n".join(indented(sh(GATE, "fencegate lock-down --undo")))


def oracle():
    """Without a right that the step names, its server doesn't move the account of a view."""
    programs = f"{sys.argv[2]}/mysql-server/bin"
    server = f"{AS_SERVER} {programs}/mysqld --no-defaults --datadir={DATA}/store/db --innodb-redo-log-capacity=16M --innodb-doublewrite=OFF"
    sh(STORE, f"{server} --initialize-insecure")
    start(STORE, f"{server} --socket={DATA}/socket --mysqlx=OFF --skip-name-resolve --connect-timeout=120")
    root = f"MYSQL_PWD= {programs}/mysql --no-defaults -S {DATA}/socket -u root"
    until(STORE, f"{root} -e 'CREATE DATABASE my_app'")
    rights = "SELECT, CREATE, CREATE USER ON *.* TO admin WITH GRANT OPTION; GRANT ALL ON `my%`.* TO admin WITH GRANT OPTION"
    sh(STORE, root, f"CREATE USER admin IDENTIFIED BY 'admin', job IDENTIFIED BY '{PASSWORD}'; GRANT {rights}; GRANT ALL ON my_app.* TO job")
    os.environ.update(MYSQL_PWD=PASSWORD)
    job, admin = f"{programs}/mysql --no-defaults -u job my_app", f"MYSQL_PWD=admin {programs}/mysql --no-defaults -h store -u admin"
    sh(JOB1, job + " -h store", "CREATE VIEW seen AS SELECT 1")
    steps = Steps.begin(INIT + "mysql://job@store/my_app", "PORT=${DATABASE_URL##*:}; " + job + " -h 127.0.0.1 -P ${PORT%/*} -e 'TABLE seen'")
    for _ in range(2):
        sh(GATE, admin, steps.preparation)
    assert "definer" in sh(GATE, f"! {admin} 2>&1", steps.lines(""))
    sh(JOB1, steps.hold)
    right = re.search(r"administrator with (\w+)", steps.text)[1]
    sh(STORE, root, f"GRANT {right} ON *.* TO admin")
    for _ in range(2):
        sh(GATE, admin, steps.lines(""))
    sh(JOB1, f"{steps.hold}; ! {job} -h store -e ''")
    sh(GATE, admin, "ALTER USER job IDENTIFIED BY 'for-the-locked-account'")
    assert "has no effect" in sh(GATE, admin, "\n".join(indented(sh(GATE, "fencegate lock-down"))))
    sh(GATE, admin, way_back())
    sh(JOB1, job + " -h store", "TABLE seen")


def neon():
    providers.prepare()
    os.environ.update(PGPASSWORD=PASSWORD)
    server = Postgres("neon_superuser", address="127.0.0.1")
    allowed = providers.start_proxy_by_name()
    sh(STORE, "cp proxy.crt pg/server.crt; cp proxy.key pg/server.key")
    server.as_provider("SELECT pg_reload_conf()")
    os.environ.update(SSL_CERT_FILE=str(CA))
    url = "postgresql://job@db/app?sslmode=require&channel_binding=require"
    until(JOB1, f"psql '{url}' -c ''")
    stops(f"PGCHANNELBINDING=require {INIT} postgresql://job@db/app")
    cure = re.search(r"give init (\S+)\. Nothing", stops(f"{INIT} '{url}'"))[1]
    assert "sslmode=verify-full" in cure
    steps = Steps.begin(INIT + cure, INSERT)
    assert "IP allow list" in steps.text and GATE.address in steps.text
    steps.assert_open()
    allowed.write_text(GATE.address)
    steps.assert_closed()
    steps.with_a_paused_holder()
    assert "late" not in server.as_provider("TABLE runs", "app")


def elasticache():
    providers.prepare()
    start_redis(A)
    start_redis(B, f"replicaof {A} 6379")
    until(GATE, f"redis-cli -h {B} ROLE | grep connected")
    job = "test $(redis-cli -p ${REDIS_URL##*:} SET who $WHO) = OK"

    steps = Steps.begin(f"{INIT} redis://db --lock-down account -o usual.yaml", job)
    done = attempt(GATE, "sh", steps.lines(""))
    assert done.returncode == 1 and "ACL SETUSER has failed" in done.stderr and "hosted-stores.md" in done.stderr, done
    steps.assert_open()

    def fail_over():
        sh(STORE, f"redis-cli -h {B} REPLICAOF NO ONE; redis-cli -h {A} REPLICAOF {B} 6379")
        point(B)

    steps = Steps.begin(INIT + "redis://db", job)
    close_network(steps)
    # The replica must still reach its primary, as inside a provider's network.
    sh(STORE, "nft insert rule inet fencegate port_6379 iif lo accept")
    steps.with_a_paused_holder(meanwhile=fail_over)
    assert sh(GATE, "redis-cli -h db GET who") == "next\n"
    steps.assert_closed()


def redis_that_saves_its_users_elsewhere():
    """The lock-down must outlast a restart, or change nothing."""
    providers.prepare()
    sh(STORE, "cat > users.acl", f"user default off\nuser admin on >admin ~* &* +@all\nuser job on >{PASSWORD} ~* &* +@all\n")
    servers = {6379: "--aclfile users.acl", 6378: f"--port 6378 --requirepass {PASSWORD}"}
    running = {port: start(STORE, f"redis-server --protected-mode no {options}") for port, options in servers.items()}
    until(GATE, "redis-cli -h db PING && redis-cli -h db -p 6378 PING")
    job = "test $(redis-cli -p ${REDIS_URL##*:} $USER SET who $WHO) = OK"

    steps = Steps.begin(INIT + "redis://db:6378 -o bare.yaml", job)
    assert "without a config file" in sh(GATE, "! sh 2>&1", steps.lines(""))
    steps.assert_open()

    steps = Steps.begin(INIT + "redis://job@db", job.replace("$USER", "--user job"))
    sh(GATE, "ADMIN=admin REDISCLI_AUTH=admin sh", steps.lines(""))
    running[6379].kill()
    running[6379].wait()
    start(STORE, f"redis-server --protected-mode no {servers[6379]}")
    until(GATE, "redis-cli -h db PING")
    steps.assert_closed()


def cluster_by_one_name():
    providers.prepare()
    certify("node", "db", "db")
    tls = ["port 0", "tls-port 6379", "tls-cluster yes", "tls-auth-clients no", "tls-cert-file node.crt", "tls-key-file node.key"]
    for address in [A, B, C]:
        start_redis(address, *tls, f"tls-ca-cert-file {CA}", "cluster-enabled yes", f"cluster-config-file {address}.nodes")
    client = f"redis-cli --tls --cacert {CA}"
    until(STORE, f"for AT in {A} {B} {C}; do {client} -h $AT PING; done")
    sh(STORE, f"{client} --cluster create {A}:6379 {B}:6379 {C}:6379 --cluster-yes")
    until(STORE, f"for AT in {A} {B} {C}; do {client} -h $AT CLUSTER INFO | grep state:ok; done")
    point(A, B, C)
    job = "for KEY in a b c; do test $(redis-cli -c -p ${REDIS_URL##*:} SET $KEY $WHO) = OK; done"
    steps = Steps.begin(f"{INIT} 'rediss://db?ssl_ca_certs={CA}'", job)
    assert sorted(re.findall(r"rediss://([^:]*)", sh(GATE, "cat fence.yaml"))) == [A, B, C]
    for order in [(B, C, A), (C, A, B)]:
        point(*order)
        sh(JOB1, f"WHO=job1 {steps.hold}")
    sh(STORE, steps.lines("nft"))
    steps.assert_closed()
    sh(JOB1, steps.lines("fencegate bypass"))
    assert_printed_again(steps)


def two_sites():
    providers.prepare()
    os.environ.update(SSL_CERT_FILE=str(CA))
    sh(STORE, "mkdir -p first/own/sub second/own/sub picky/own; touch lock-down")

    def site(name, more=""):
        point(A, name=name)
        certify(name, name, name)
        tls = f"listen 80; listen 443 ssl; listen 9443 ssl; ssl_certificate {name}.crt; ssl_certificate_key {name}.key;"
        return f"server {{ listen 9002; {tls} server_name {name}; root {name}; dav_methods PUT DELETE MOVE; {more} }}"

    sites = site("first") + site("second", "include lock-down;") + site("picky", "if ($http_via) { return 403; }")
    load = start_nginx(sites)
    said = stops(INIT + "http://picky:9002/own")
    assert '"404 Not Found' in said and '"403 Forbidden' in said, said
    job = """curl -f -X PUT -d $WHO $STORE_URL/new; curl -f -X MOVE -H 'Overwrite: T' -H "Destination: $STORE_URL/sub/index.html" $STORE_URL/new
        test "$(curl -fL -w ' %{remote_ip}' $STORE_URL/sub)" = "$WHO 127.0.0.1" """
    for at, url in enumerate(["http://second:9002/own", "https://second:9443/own"]):
        steps = Steps.begin(f"{INIT} {url} -o {at}.yaml", job)
        steps.assert_open()
    (DATA / "store/lock-down").write_text(steps.lines(""))
    load(sites)
    steps.assert_closed()
    assert_printed_again(steps)
    sh(JOB2, f"curl -f -X PUT -d any -H 'Fencing-Token: {2**62}' -H 'Host: first' http://{GATE.address}:8080/own/any")
    sh(STORE, "mkdir 'second/My Files'")
    steps = Steps.begin(INIT + "'http://second:9002/My Files' -o space.yaml", "curl -f -X PUT -d 1 $STORE_URL/a")
    sh(JOB1, steps.hold)
    said = sh(GATE, "! fencegate init --add --name nightly -o 0.yaml http://first:9002/own 2>&1")
    assert "may be the site" in said and "gate of its own" in said, said
    sh(GATE, INIT + "http://second/own -o usual.yaml")
    assert "two locks" in sh(GATE, "! fencegate init --add --name other -o usual.yaml https://second/own 2>&1")
    for edit, cure in [("s/^    upstream:/    s3: {}\\n&/; s/host: /credentials: { bearer: { token_file: 0.admin-token } }\\n      &/", "credentials.s3.host"), ('s/"files.own"/"{host}"/', "depend on the host")]:
        assert cure in (said := sh(GATE, f"sed '{edit}' 0.yaml > wrong.yaml; ! fencegate check -c wrong.yaml 2>&1")), said
    assert sh(STORE, "find first -type f; cat second/own/sub/index.html") == "job2"


def job_with_a_role():
    """The job gets its keys from STS, past the gate. Like Amazon's, the second store answers only to its own name."""
    providers.prepare()
    os.environ.update(SSL_CERT_FILE=str(CA))
    role = sts.start_minio_with_roles("lake", names=["job"])["job"]
    certify("s3", "db", "db")
    front = "location / { proxy_pass http://127.0.0.1:9000; proxy_set_header Host $http_host; proxy_pass_header Server; }"
    start_nginx(
        "ssl_certificate s3.crt; ssl_certificate_key s3.key; server { listen 9443 ssl; return 404; }"
        f"server {{ listen 9443 ssl; server_name db; {front} }} server {{ listen 9002; {front} }}"
    )
    os.environ.update(re.findall(r"(\w+)=(\S+)", role.exports()))
    aws = f"{sys.argv[2]}/awscli/bin/aws"
    job = f"printf $WHO | {aws} s3 cp - s3://lake/job/who"
    assert "only to a job whose login it checks" in stops(f"{INIT} http://store:9002/lake --credential-process {role.command}")

    for at, (url, option) in enumerate([("http://store:9002", "AWS_ENDPOINT_URL_S3"), ("https://db:9443", "http_proxy")]):
        steps = Steps.begin(f"{INIT} -o {at}.yaml {url}/lake/job", job)
        assert f"--via {option}=" in steps.hold and "AWS_ENDPOINT_URL=" not in steps.text, steps.text
        assert "can raise marks" in steps.text and "credentials" not in sh(GATE, f"cat {at}.yaml")
        steps.assert_open()
        sh(STORE, steps.lines("nft"))
        assert sh(JOB2, f"WHO=job2 {steps.hold}; {steps.verify}").endswith("and so is a direct one with this login\n")
    # The store would take this bucket for a part of the key.
    by_host = f"curl -X PUT -H 'Fencing-Token: 99999999999999999' -H 'Host: lake.db' http://{GATE.address}:8081/job/who"
    assert "bucket in its path" in (said := sh(JOB1, by_host)), said
    assert sh(GATE, "mc cat store/lake/job/who") == "job2"

    # The job's file also has the proxy.
    serve = install_unit()
    steps = Steps(sh(GATE, f"{INIT} --service https://db:9443/lake/job"))
    start(GATE, serve)
    until(GATE, "fencegate health -c /etc/fencegate/fencegate.yaml --ready --upstreams")
    sh(JOB1, f"cp ../gate/nightly.yaml .; WHO=file {steps.hold}; {steps.verify}")
    assert sh(GATE, "mc cat store/lake/job/who") == "file"

    # A policy for the role spares other users of the store. The job keeps its own signature.
    sh(STORE, "\n".join(indented(sh(GATE, "fencegate lock-down -c 0.yaml --undo"))))
    steps = Steps.begin(f"{INIT} -o role.yaml --lock-down account http://store:9002/lake/job", job)
    steps.assert_open()
    policy = json.loads((sts.FOLDER / "policy").read_text())
    policy["Statement"] += json.loads(steps.lines(""))["Statement"]
    sh(GATE, "mc admin policy create store job /dev/stdin", json.dumps(policy))
    steps.assert_closed()
    assert attempt(JOB1, f"AWS_ENDPOINT_URL_S3=http://store:9002 WHO=late; export AWS_ENDPOINT_URL_S3; {job}").returncode != 0


LIKE_AMAZON = """
import http.server
class Store(http.server.BaseHTTPRequestHandler):
    def version_string(self):
        return "AmazonS3"
    def do_GET(self):
        status, code = (403, "AccessDenied") if self.headers["host"] == "db" or "alike" in self.path else (404, "NoSuchBucket")
        self.send_response(status)
        self.send_header("content-length", len(body := f"<Error><Code>{code}</Code></Error>".encode()))
        self.end_headers()
        self.wfile.write(body * (self.command == "GET"))
    do_HEAD = do_GET
http.server.ThreadingHTTPServer(("", 80), Store).serve_forever()
"""


def amazons_name():
    """Only what `init` prints, because no local store has Amazon's conditions for a policy."""
    providers.prepare()
    (DATA / "store/amazon.py").write_text(LIKE_AMAZON)
    start(STORE, "python3 amazon.py")
    until(GATE, "curl http://db")
    steps = Steps(sh(GATE, INIT + "http://db/lake/job"))
    assert steps.hold.startswith("AWS_ENDPOINT_URL_S3=http://db ") and "--catch db:80=" in steps.verify, steps.text
    assert "--via http_proxy=" in sh(GATE, INIT + "http://db/alike -o alike.yaml")
    statement = json.loads(steps.lines(""))
    assert statement["Resource"] == "arn:aws:s3:::lake/job/*"
    assert set(statement["Condition"]["NotIpAddressIfExists"].values()) == {GATE.address}
    assert indented(sh(GATE, "fencegate lock-down")) == steps.lock_down

    steps = Steps(sh(GATE, f"AWS_ACCESS_KEY_ID=job AWS_SECRET_ACCESS_KEY={PASSWORD} {INIT} http://db/lake/job -o keys.yaml"))
    [statement] = json.loads(steps.lines(""))["Statement"]
    assert statement["Effect"] == "Deny" and statement["Resource"] == ["arn:aws:s3:::lake", "arn:aws:s3:::lake/job/*"]
    assert statement["Condition"] == {"StringNotEquals": {"aws:Referer": sh(GATE, "cat keys.referer").strip()}}
    assert indented(sh(GATE, "fencegate lock-down -c keys.yaml")) == steps.lock_down


def gate_with_a_role():
    providers.prepare()
    role = sts.start_minio_with_roles("lake", names=["gate"], seconds=8)["gate"]
    sh(GATE, f"mc admin user add store job {PASSWORD} && mc admin policy attach store readwrite --user job")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD)
    init = f"{INIT} http://store:9000/lake/job "
    assert "credential_process" in stops(init + "--credential-process false")
    put = f"curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u job:{PASSWORD} -X PUT -d $WHO"
    job = f"until {put} $AWS_ENDPOINT_URL_S3/lake/job/who || exit; ! test -e again; do sleep 0.2; done"
    assert "credential_process" in sh(GATE, f"{init} --credential-process {role.command} -o other.yaml > /dev/null; cat other.yaml")
    install_unit()
    in_path = f"PATH=$PATH:{role.command.parent} {init} --service --credential-process {role.command.name}"
    assert "the program's whole path" in stops(in_path)
    assert "/etc/default/fencegate" in sh(GATE, f"{init} --service --credential-process {role.command}")
    steps = Steps.begin(init + f"--role {role.arn} --role-token {role.token_file} --sts {sts.URL}", job)
    steps.assert_open()

    # The run goes on until the store refuses keys that were new at its start.
    keys = role.keys()
    sh(JOB1, "touch again")
    run = start(JOB1, f"sh -c 'WHO=long {steps.hold}'")
    for _ in range(2):
        sh(GATE, "sh", steps.lines(""))
    login = f"-u {keys['AccessKeyId']}:{keys['SecretAccessKey']} -H 'x-amz-security-token: {keys['SessionToken']}'"
    until(GATE, f"curl --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD {login} -I {sts.URL}/lake | grep -v '200 OK' | grep HTTP")
    sh(JOB1, "rm again")
    assert run.wait(PATIENCE) == 0
    steps.assert_closed()
    steps.with_a_paused_holder()
    assert sh(GATE, "mc cat store/lake/job/who") == "next"


if __name__ == "__main__":
    databases = [rds, cloud_sql, mariadb, oracle, neon, elasticache, redis_that_saves_its_users_elsewhere, cluster_by_one_name]
    main(*databases, two_sites, job_with_a_role, amazons_name, gate_with_a_role)
