"""Real stores with the accounts `job`, `reader` and `other`, and the places `own`, `second` and `closed`.

Each gives a script that reads or writes a place at the address of $URL. `loss` is what `init` must say if the job can't
write its second place through the gate.
"""

import json

from hosts import AS_SERVER, GATE, JOB1, STORE, sh, start, until
from init import PASSWORD
from servers import ACCESS, MARIADB, PSQL, start_mariadb, start_minio, start_postgres
from setting import DATA, PATIENCE

ADDRESS = "A=${URL#*//}; A=${A#*@}; A=${A%%/*}; HOST=${A%:*}; PORT=${A#*:}; "


class Minio:
    url = "http://store:9000/reports/own"
    variables = f"AWS_ACCESS_KEY_ID=job AWS_SECRET_ACCESS_KEY={PASSWORD}"
    loss = "refuses writes outside the named buckets and folders"

    def __init__(self):
        start_minio("reports")
        for user in ["job", "reader", "other"]:
            sh(GATE, f"mc admin user add store {user} {PASSWORD}")
        sh(GATE, "mc admin group add store 'the jobs' job; for P in own closed; do echo 1 | mc pipe store/reports/$P/a; done")
        rights = [("--user job", "Put*", "own"), ("--group 'the jobs'", "*etObject", "own"), ("--user job", "*", "second")]
        for at, (who, action, place) in enumerate([*rights, ("--user reader", "Get*", "own"), ("--user other", "*", "closed")]):
            statement = {"Effect": "Allow", "Action": [f"s3:{action}"], "Resource": [f"arn:aws:s3:::reports/{place}/*"]}
            policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
            sh(GATE, f"mc admin policy create store p{at} /dev/stdin && mc admin policy attach store p{at} {who}", policy)

    def script(self, client, verb, place):
        login = f"--aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u {client.user}:{client.password}"
        return ADDRESS + f"curl -f {login * bool(client.password)} {'-X PUT -d 1' * (verb == 'write')} http://$A/reports/{place}/a"

    def lock_down(self, steps):
        sh(GATE, f"mc alias set weak http://store:9000 reader {PASSWORD} --api S3v4")
        assert "needs an administrator's keys" in sh(GATE, "! sh 2>&1", steps.lines("").replace(" store", " weak"))
        for _ in range(2):
            sh(GATE, "sh", steps.lines(""))
        assert "fencegate-" not in sh(GATE, "mc admin user list store --json | jq .accessKey"), "the gate has no user"


class WebDav:
    url = "http://job@store:9002/own"
    variables = f"FENCEGATE_STORE_PASSWORD={PASSWORD}"
    loss = "refuses writes outside the named folders"

    def __init__(self):
        here = DATA / "store"
        sh(STORE, "for P in own second closed; do mkdir -p www/$P; echo 1 > www/$P/a; done; touch lock-down")
        (here / "users").write_text(sh(STORE, f"for U in job reader other; do echo $U:$(openssl passwd -apr1 {PASSWORD}); done"))
        modules = ["mpm_event", "authz_core", "authz_host", "authz_user", "authn_core", "authn_file", "auth_basic", "dav", "dav_fs"]
        rights = {"own": "job\n<RequireAll>\nRequire user reader\nRequire method GET\n</RequireAll>", "second": "job", "closed": "other"}
        (here / "httpd.conf").write_text(
            "".join(f"LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n" for name in modules)
            + "DefaultRuntimeDir .\nPidFile httpd.pid\nErrorLog httpd.log\nServerName store\nListen 9002\nDavLockDB locks\n"
            + "DocumentRoot www\n<Location />\nDav On\nAuthType Basic\nAuthName store\nAuthUserFile users\n</Location>\n"
            + "".join(f"<Location /{place}>\nRequire user {who}\n</Location>\n" for place, who in rights.items())
            + "Include lock-down\n"
        )
        self._start()

    def _start(self):
        self.server = start(STORE, f"{AS_SERVER} apache2 -X -d {DATA}/store -f httpd.conf")
        until(GATE, "curl http://store:9002")

    def script(self, client, verb, place):
        # curl waits for a challenge before it logs in.
        login = f"--anyauth -u {client.user}:{client.password}" * bool(client.password)
        return ADDRESS + f"curl -f {login} {'-X PUT -d 1' * (verb == 'write')} http://$A/{place}/a"

    def lock_down(self, steps):
        sh(STORE, "cat > lock-down", steps.lines(""))
        self.server.terminate()
        self.server.wait(PATIENCE)
        self._start()


class Redis:
    url = "redis://job@store:6379"
    variables = f"REDISCLI_AUTH={PASSWORD}"
    loss = None

    def __init__(self):
        rights = {"job": "~own ~second ~fencegate* +@all", "reader": "~own +@read", "other": "~closed +@all"}
        users = "".join(f"user {user} on >{PASSWORD} {may}\n" for user, may in rights.items())
        sh(STORE, "cat > redis.conf", f"requirepass administrator\nrepl-diskless-sync-delay 0\n{users}")
        start(STORE, "redis-server redis.conf")
        until(STORE, "redis-cli PING")

    def script(self, client, verb, place):
        login = f"--user {client.user} -a {client.password}" * bool(client.password)
        return ADDRESS + f"redis-cli -e -h $HOST -p $PORT {login} {'INCR' if verb == 'write' else 'GET'} {place}"

    def lock_down(self, steps):
        assert "NOPERM" in sh(GATE, f"! ADMIN=reader REDISCLI_AUTH={PASSWORD} sh 2>&1", steps.lines(""))
        sh(GATE, "cmp fence.redis-password fence.redis-job-password")
        sh(GATE, "export REDISCLI_AUTH=administrator\n" + steps.lines(""))


STATEMENTS = {"read": "SELECT * FROM t", "write": "INSERT INTO t VALUES (1)"}


class Postgres:
    """It trusts its administrator on the gate's host. Only `pg_hba.conf` keeps the job out of the closed place."""

    url = "postgres://job@store:5432/own"
    variables = f"PGPASSWORD={PASSWORD}"
    loss = "refuses these databases: closed, second."

    def __init__(self):
        start_postgres("closed")
        sql = "".join(f"CREATE USER {user} PASSWORD '{PASSWORD}';" for user in ["job CREATEDB", "reader", "other"])
        sql += "CREATE TABLE t (n int); GRANT ALL ON t TO job, other;"
        for name in ["own", "second"]:
            sql += f"\nRESET ROLE; CREATE DATABASE {name} OWNER job;\n\\c {name}\nSET ROLE job; CREATE TABLE t (n int);"
            sql += "GRANT SELECT ON t TO reader;"
        sh(STORE, f"{PSQL} closed", sql)
        self.allow(f"host all admin {GATE.address}/32 trust\nhost closed job {JOB1.address}/32 reject\n")

    @staticmethod
    def allow(lines):
        """Puts these lines at the top of pg_hba.conf."""
        ACCESS.write_text(lines + ACCESS.read_text())
        before = sh(STORE, f"{PSQL} postgres -c 'SELECT pg_conf_load_time()' -c 'SELECT pg_reload_conf()'").splitlines()[0]
        until(STORE, f"{PSQL} postgres -c 'SELECT pg_conf_load_time()' | grep -vF '{before}'")

    def script(self, client, verb, place):
        return ADDRESS + f"PGPASSWORD={client.password} psql -w postgres://{client.user}@$A/{place} -c '{STATEMENTS[verb]}'"

    def lock_down(self, steps):
        self.allow(steps.lines("host"))
        sh(STORE, f"{PSQL} own", steps.lines("\\set", "DO") * 2)


class MariaDb:
    """Its administrator has no password on the gate's host."""

    url = "mysql://job@store:3306/own"
    variables = f"MYSQL_PWD={PASSWORD}"
    loss = None

    def __init__(self):
        start_mariadb()
        sql = "".join(f"CREATE DATABASE {name}; CREATE TABLE {name}.t (n int) ENGINE MyISAM;" for name in ["own", "second", "closed"])
        for right in ["ALL ON own.* TO job", "ALL ON second.* TO job", "SELECT ON own.* TO reader", "ALL ON closed.* TO other"]:
            sql += f"GRANT {right} IDENTIFIED BY '{PASSWORD}';"
        sh(STORE, MARIADB, f"{sql} CREATE USER admin@{GATE.address}; GRANT ALL ON *.* TO admin@{GATE.address}")

    def script(self, client, verb, place):
        return ADDRESS + f"MYSQL_PWD={client.password} mariadb -h $HOST -P $PORT -u {client.user} {place} -e '{STATEMENTS[verb]}'"

    def lock_down(self, steps):
        sh(STORE, MARIADB, steps.lines(""))
