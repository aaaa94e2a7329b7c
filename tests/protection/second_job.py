"""`fencegate init --add`: two jobs share one gate, one database server and one bucket. Nobody writes YAML."""

import json
import os
import re

from accounts import ADDRESS, Postgres, Redis
from hosts import GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from servers import MARIADB, PSQL, start_mariadb, start_minio
from setting import DATA, PATIENCE

FILE = DATA / "gate/fence.yaml"
PUT = "curl -f --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY -X PUT -d 1"


def refuses(words, why):
    before = FILE.read_text(), sh(GATE, "ls")
    assert why in (said := sh(GATE, f"! fencegate init --add {words} 2>&1")), said
    assert (FILE.read_text(), sh(GATE, "ls")) == before


def marks():
    return {one["resource"]: one["highest"] for one in json.loads(sh(GATE, "fencegate fences list --json"))["fences"]}


def add(words):
    """Runs `init --add` and its first step. Each earlier line stays, except a rule that has closed the new database."""
    before, kept = FILE.read_text().splitlines(), marks()
    steps = Steps(sh(GATE, f"fencegate init --add {words}"))
    after = iter(FILE.read_text().splitlines())
    assert all(line in after for line in before if "action: deny" not in line), FILE.read_text()
    assert re.search("New listeners|More rules in", steps.text) and len(steps.text.splitlines()) <= 50, steps.text
    said = sh(GATE, steps.serve)
    assert steps.serve == "fencegate reload -c fence.yaml" and len(said.splitlines()) == 1, said
    assert marks() == kept
    return steps


def as_user(user):
    os.environ.update(PGPASSWORD=PASSWORD, MYSQL_PWD=PASSWORD, AWS_ACCESS_KEY_ID=user, AWS_SECRET_ACCESS_KEY=PASSWORD)


def postgres_and_bucket():
    postgres = Postgres()
    start_minio("reports")
    sh(STORE, f"{PSQL} postgres", "CREATE DATABASE billing OWNER other;\n\\c billing\nSET ROLE other; CREATE TABLE t (n int)")
    for user in ["job", "other"]:
        sh(GATE, f"mc admin user add store {user} {PASSWORD} && mc admin policy attach store readwrite --user {user}")
    job = f"psql $DATABASE_URL -c 'INSERT INTO t VALUES (1)'; {PUT} $AWS_ENDPOINT_URL_S3/reports/$AWS_ACCESS_KEY_ID/a"

    def follow(steps, host):
        sh(STORE, f"{PSQL} postgres", steps.preparation)
        sh(host, steps.hold)
        postgres.lock_down(steps)
        sh(GATE, "sh", steps.blocks[-1])
        assert sh(host, f"{steps.hold} > /dev/null; {steps.verify}").endswith("and so is a direct one with this login\n")

    as_user("job")
    first = Steps.begin("fencegate init --name nightly --jobs job1 postgres://job@store/own http://store:9000/reports/job", job)
    follow(first, JOB1)
    FILE.write_text("# Ours.\n" + FILE.read_text().replace("    protocol: postgres\n", "    protocol: postgres   # why\n    limits: { max_waiting: 7 }\n") + "# The end.\n")
    sh(GATE, "fencegate reload")
    # It runs while the second job comes.
    long = start(JOB1, first.hold.replace("./job", "sh -ec '(echo SELECT 1\\;; touch begun; until [ -e go ]; do sleep 0.1; done) | psql $DATABASE_URL; ./job'"))
    until(JOB1, f"test -e begun && {PSQL} own -c 'TABLE pg_stat_activity' | grep 'SELECT 1'")

    words = "--name billing --jobs job2 "
    refuses(words + "postgres://job@store/postgres", "share the account job")
    refuses("postgres://job@store/postgres", "say with --name")
    refuses("--name nightly postgres://job@store/own", "for this lock already")
    refuses("--name nightly --jobs job2 postgres://job@store/second", "without the host")
    as_user("other")
    for place in ["", "reports", "reports/job/inner"]:
        refuses(words + f"http://{STORE.address}:9000/{place}", "fences it for the lock nightly")
    second = add(words + "postgres://other@store/billing http://store:9000/reports/other")
    assert "can't see all grants" in second.text and "can't see all grants" not in first.text
    assert FILE.read_text().startswith("# Ours.\n") and FILE.read_text().endswith("# The end.\n")
    kept = marks()
    follow(second, JOB2)
    assert kept.items() < marks().items() and len(marks()) == 4
    sh(JOB1, "touch go")
    assert long.wait(PATIENCE) == 0

    # Neither gets into the other's data: not through its own listeners, and not through the other's.
    def succeeds(steps, ways, host, script):
        # Under --strict, the port that the script doesn't use would fail each run.
        lock = steps.hold.split(" --via")[0].replace(" --strict --exact", "")
        vias = ways.hold[ways.hold.index(" --via") :].replace("./job", f"sh -ec '{script}'")
        return attempt(host, lock + vias).returncode == 0

    def scripts(user, database, folder):
        psql = f'URL=$DATABASE_URL; {ADDRESS} psql -w postgres://{user}@$A/{database} -c "SELECT 1"'
        return [psql, f"{PUT} $AWS_ENDPOINT_URL_S3/reports/{folder}/a"]

    jobs = [(first, JOB1, "job", "own"), (second, JOB2, "other", "billing")]
    for (steps, host, user, database), (theirs, _, other, their_database) in [jobs, jobs[::-1]]:
        kept = marks()
        as_user(user)
        assert all(succeeds(steps, steps, host, script) for script in scripts(user, database, user))
        for ways in [steps, theirs]:
            assert not any(succeeds(steps, ways, host, script) for script in scripts(user, their_database, other))
        assert all(marks()[name] == mark for name, mark in kept.items() if ("_2" in name) == (user == "job"))

    # More stores for the first job, at the addresses that it has.
    as_user("job")
    more = add("--name nightly postgres://job@store/second http://store:9000/reports/more")
    assert more.hold.split("--via")[2] == first.hold.split("--via")[2] and ":5433/second" in more.hold, more.hold
    os.environ.update(LOCK_URL="postgres://job@store/own_locks")
    sh(JOB1, "sed -i 's/$AWS_ACCESS_KEY_ID.a/more\\/a/' job")
    follow(more, JOB1)
    assert sorted(marks()) == ["postgres/own", "postgres_2/billing", "s3/reports/job", "s3/reports/more", "s3_2/reports/other"]


def mariadb_and_redis():
    start_mariadb()
    Redis()
    rights = {"job": ["own", "second", "third"], "other": ["billing", "later"], "greedy": ["greed", "second"]}
    for user, databases in rights.items():
        sh(STORE, MARIADB, "".join(f"CREATE DATABASE IF NOT EXISTS {one}; GRANT ALL ON {one}.* TO {user} IDENTIFIED BY '{PASSWORD}';" for one in databases))
    os.environ.update(MYSQL_PWD=PASSWORD, REDISCLI_AUTH=PASSWORD)
    first = Steps.begin("fencegate init --name nightly --jobs job1 mysql://job@store/own mysql://job@store/second redis://job@store", "")
    sh(STORE, MARIADB, first.blocks[0])

    words = "--name billing --jobs job2 "
    refuses(words + "mysql://other@store/billing redis://other@store/3", "because of FLUSHALL")
    refuses(words + "mysql://job@store/second", "share the account job")
    refuses(words + "mysql://greedy@store/greed", "may write there too")
    refuses("--name nightly redis://job@store/2", "already")
    second = add(words + "mysql://other@store/billing")
    sh(STORE, MARIADB, second.preparation + second.blocks[0])
    assert sh(JOB2, second.verify).endswith("and so is a direct one with this login\n")
    more = add("--name nightly mysql://job@store/third redis://other@store")
    sh(JOB1, more.as_holder(7, ADDRESS + "mariadb -h $HOST -P $PORT -u job third -e 'CREATE TABLE t (n int)'"))
    sh(JOB1, more.as_holder(7, ADDRESS + "redis-cli -e -p $PORT --user other SET closed 1", via=1))
    assert {name: mark for name, mark in marks().items() if "billing" not in name} == {"mysql/own": "7", "redis/keys": "7"}

    # The copy has the admin address of the running gate.
    said = sh(GATE, "sed s/fence.marks/copy.marks/ fence.yaml > copy.yaml; fencegate init --add -o copy.yaml --name billing mysql://other@store/later")
    assert "sees no gate" in said, said

    # An edit that no reload can apply.
    FILE.write_text(FILE.read_text() + "log: { format: json }\n")
    said = sh(GATE, "fencegate init --add --name billing mysql://other@store/later")
    assert "needs a restart, because it runs with another value for log.format" in said, said


if __name__ == "__main__":
    main(postgres_and_bucket, mariadb_and_redis)
