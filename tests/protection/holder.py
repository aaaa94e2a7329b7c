"""With `init`'s file, the present holder deploys, makes backups and restores them, and a stale one can't."""

import json
import os

from accounts import ADDRESS, MariaDb, Postgres, Redis, WebDav
from hosts import GATE, JOB1, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from servers import MARIADB, PSQL, start_minio
from setting import DATA, PATIENCE

INIT = "fencegate init --name nightly --jobs job1 "


def only_for_the_holder(steps, scripts, catch=None):
    """The first script only reads, and raises the mark."""
    for at, script in enumerate(scripts):
        if at > 0:
            assert "stale" in sh(JOB1, f"! {steps.as_holder(1, script, catch)} 2>&1"), script
        sh(JOB1, steps.as_holder(2, script, catch))


def databases():
    postgres = Postgres()
    MariaDb()
    os.environ.update(PGPASSWORD=PASSWORD, MYSQL_PWD=PASSWORD)
    steps = Steps.begin(INIT + "postgres://job@store/new postgres://job@store/own", "")
    assert "new doesn't exist yet" in steps.text and "refuses these databases: closed, second." in steps.text, steps.text
    scripts = ["pg_dump -Fc -f dump own", "createdb new", "pg_restore -d new dump", "pg_restore -cC -d postgres dump"]
    scripts += ["createdb -T new test_new", "psql test_new -c 'TABLE t'", "dropdb test_new", "dropdb new", "createdb new"]
    only_for_the_holder(steps, [f"PGHOST=store PGUSER=job {script}" for script in scripts], "store:5432")
    sh(STORE, f"{PSQL} new", steps.preparation)
    assert "permission denied" in sh(JOB1, "! psql postgres://other@store/new_locks 2>&1")
    postgres.lock_down(steps)
    assert "pg_hba.conf" in sh(JOB1, "! dropdb -h store -U job new 2>&1")
    assert len(json.loads(sh(JOB1, f"{steps.verify} --json --yes"))["places"]) == 2
    sh(JOB1, steps.as_holder(2**63, "dropdb -h store -U job new", "store:5432"))

    steps = Steps.begin(INIT + f"-o my.yaml mysql://job@store/own mysql://job@{STORE.address}/second", "")
    statements = ["USE own; USE second", "DROP DATABASE second", "CREATE DATABASE second", "CREATE TABLE second.t (n int)"]
    only_for_the_holder(steps, [f"mariadb --skip-ssl -h store -u job -e '{one}'" for one in statements], "store:3306")
    client = ADDRESS + "mariadb -h $HOST -P $PORT -u job "
    old = start(JOB1, steps.as_holder(2, client + "own -e 'INSERT INTO second.t SELECT SLEEP(100)'"))
    running = f"{MARIADB} -e 'SHOW PROCESSLIST' | grep 'User sleep'"
    until(STORE, running)
    sh(JOB1, steps.as_holder(3, client + "second -e 'INSERT INTO t VALUES (3)'", via=1))
    assert attempt(STORE, running).returncode != 0 and old.wait(PATIENCE) != 0
    assert sh(STORE, f"{MARIADB} -Ne 'SELECT * FROM second.t'") == "3\n"
    for order in ["drop", "create"]:
        sh(JOB1, steps.as_holder(3, f"mariadb-admin --skip-ssl -f -h store -u job {order} own", "store:3306"))


def redis_and_files():
    Redis()
    os.environ.update(REDISCLI_AUTH=PASSWORD, FENCEGATE_STORE_PASSWORD=PASSWORD)
    steps = Steps.begin(INIT + "redis://job@store redis://job@store/2", "")
    commands = ["GET own", "FLUSHDB", "-n 2 SET own 1", "-n 2 MOVE own 0", "EVAL return 0", "FUNCTION FLUSH"]
    client = "redis-cli -e -h store --user job "
    only_for_the_holder(steps, [client + command for command in commands], "store:6379")
    sh(JOB1, steps.as_holder(2, client + "--rdb dump", "store:6379"))
    for database, is_shared in [("", True), ("/1", False), ("/2", True)]:
        hold = steps.hold.replace("--strict --exact", "").replace("./job", "true")
        said = sh(JOB1, f"LOCK_URL=redis://:administrator@{STORE.address}{database}; {hold} 2>&1")
        assert ("FLUSHDB would delete" in said) == is_shared, said

    WebDav()
    steps = Steps.begin(INIT + "-o dav.yaml http://job@store:9002/own http://job@store:9002/second", "")
    curl = f"curl -f -u job:{PASSWORD} http://store:9002/"
    requests = ["own/a", "own/ -X DELETE", "own -X MKCOL", "own/a -X PUT -d 1", "own/a -X MOVE -H 'Destination: http://store:9002/own/b'"]
    only_for_the_holder(steps, [curl + request for request in requests], "store:9002")
    for source in ["own/b", "own", "own/"]:
        move = f"{curl}{source} -i -X MOVE -H 'Destination: http://store:9002/second/b'"
        assert "Fencegate-Reason" in (said := sh(JOB1, "! " + steps.as_holder(2, move, "store:9002"))), (source, said)
    claim = f"fencegate hold --no-via --lock 'exec:echo 7' --claim http://job@{GATE.address}:8080/second/a -- true 2>&1"
    assert "FENCEGATE_STORE_PASSWORD" in sh(JOB1, f"! FENCEGATE_STORE_PASSWORD=typo {claim}")
    sh(JOB1, claim)

    # The same file, from another folder.
    steps.gate.terminate()
    steps.gate.wait(PATIENCE)
    start(GATE, f"env -C {DATA} fencegate serve -c gate/dav.yaml")
    until(GATE, "fencegate health --ready -c dav.yaml")
    assert "stale-token" in sh(JOB1, "! " + claim.replace("echo 7", "echo 6"))


def bucket():
    start_minio("reports")
    os.environ.update(AWS_ACCESS_KEY_ID="admin", AWS_SECRET_ACCESS_KEY="administrator")
    steps = Steps.begin(INIT + "http://store:9000/reports", "")
    commands = ["ls", "cp job", "tag set store/reports a=b #", "rb --force", "mb store/reports; mc version enable"]
    only_for_the_holder(steps, [f"mc {command} store/reports" for command in commands[:4]], "store:9000")
    sh(JOB1, steps.as_holder(2, f"mc {commands[4]} store/reports", "store:9000"))
    assert "root or a service account" in sh(GATE, f"exec 2>&1; ! {steps.lines('')}")

    # A group's policy with the user's name needs no copy. The lock-down of a new file replaces that of a lost one.
    statement = {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::reports/${aws:username}/*"]}
    sh(GATE, "mc admin policy create store home /dev/stdin", json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    sh(GATE, f"mc admin user add store job {PASSWORD}; mc admin group add store all job; mc admin policy attach store home --group all")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD)
    put = f"curl -f --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u job:{PASSWORD} -T job $URL/reports/job/a"
    for run in ["first", "second"]:
        steps = Steps.begin(f"{INIT} -o {run}.yaml http://store:9000/reports/job", "")
        sh(GATE, "sh", steps.lines(""))
        sh(JOB1, f"{steps.as_holder(1, put)}; URL=http://store:9000; ! {put}")


if __name__ == "__main__":
    main(databases, redis_and_files, bucket)
