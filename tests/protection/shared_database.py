"""Two jobs with their own accounts in one database: from `init --add` to the removal of one."""

import json
import re
import shlex

from access import ACTIONS, CLIENTS, RAISE, directly
from accounts import ADDRESS
from changes import FILE, ChangingMariaDb, ChangingPostgres
from hosts import GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import Steps, indented
from servers import MARIADB, PSQL
from setting import PATIENCE

TABLE = {name: CLIENTS[name] for name in ["the job", "a wrong login", "another account", "a reader"]}
PLACES = [one for one in ACTIONS if one[1] == "own"]


def marks():
    return {one["resource"]: int(one["highest"]) for one in json.loads(sh(GATE, "fencegate fences list --json"))["fences"]}


def as_holder(steps, token, script):
    name = re.search(r"--name (\w+)", steps.hold)[1]
    return steps.as_holder(token, script).replace("--lock-name nightly", f"--lock-name {name}")


def who_gets_what(store, steps):
    """What each client can do in the shared database through this job's listener, and the marks that it can raise."""
    done, raised = set(), set()
    for name, client in TABLE.items():
        before = marks()
        token = max(before.values()) + 1
        done |= {(name, one) for one in PLACES if attempt(client.host, as_holder(steps, token, store.script(client, *one))).returncode == 0}
        raised |= {(name, resource) for resource, mark in marks().items() if mark != before[resource]}
    return done, raised


def share(store, administrator, gate_user):
    kind, url = store.listener, store.url.replace("job@", "other@")
    before = {one for one in directly(store, TABLE) if one[1] != RAISE}
    assert ("another account", ("write", "own")) in before
    init = f"{store.variables} fencegate init --jobs job1"
    first = Steps.begin(f"{init} --strict --name nightly {store.url}", "")
    alone = FILE.read_text()
    assert "account of its own" in sh(GATE, f"! {init} --add --name billing {store.url} 2>&1")
    second = Steps(sh(GATE, f"{init} --add --name billing {url}"))
    assert "don't exclude each other" in second.text and "upstream.username" in second.text, second.text
    assert "upstream.username" not in first.text and FILE.read_text().count("\n") > alone.count("\n")
    sh(GATE, second.serve)
    jobs = [(first, "the job", f"{kind}/own"), (second, "another account", f"{kind}_2/own")]
    for steps, _, _ in jobs:
        sh(STORE, administrator, steps.preparation)
        store.apply(steps.lock_down, None)
    for steps, _, _ in jobs:
        assert sh(JOB1, f"export {store.variables}; {steps.verify}").endswith("and so is a direct one with this login\n")
    # Neither job can take the other's lock.
    locks = [re.search(r"--lock (\S+@)(\S+)", steps.hold) for steps in [first, second]]
    sh(JOB1, f"! {store.variables} fencegate hold --try --no-via --lock {locks[1][1]}{locks[0][2]} --name nightly -- true")

    for steps, name, resource in jobs:
        assert (found := who_gets_what(store, steps)) == ({(name, one) for one in PLACES}, {(name, resource)}), found
        late = as_holder(steps, marks()[resource] - 1, store.script(TABLE[name], "write", "own"))
        assert "stale-token" in sh(JOB1, f"! {late} 2>&1")
    assert not any(action == ("write", "own") for _, action in directly(store, TABLE))

    # With a user of its own, the gate ends the first job's old session for the second job, which could not.
    sh(STORE, administrator, gate_user)
    sh(GATE, "echo of-the-gate > gate.password")
    keys = f"username: gate, password_file: {FILE.parent}/gate.password"
    FILE.write_text(re.sub(r"upstream: \{ ", f"upstream: {{ {keys}, ", FILE.read_text()))
    assert FILE.read_text().count(keys) == 2, FILE.read_text()
    sh(GATE, second.serve)
    slow = store.script(TABLE["the job"], "write", "own").replace("INSERT INTO t VALUES (1)", f"SELECT {'pg_' * (kind == 'postgres')}sleep(600)")
    busy = start(JOB1, shlex.join(["sh", "-c", as_holder(first, marks()[jobs[0][2]], slow)]))
    sessions = {"postgres": "SELECT query FROM pg_stat_activity", "mysql": "SHOW PROCESSLIST"}[kind]
    until(STORE, f"echo {sessions} | {administrator} | grep 'sleep(600)'")
    first.gate.kill()
    busy.wait(PATIENCE)
    start(GATE, first.serve)
    until(GATE, "fencegate health --ready")
    sh(JOB1, "timeout 30 " + as_holder(second, max(marks().values()) + 1, store.script(TABLE["another account"], "write", "own")))
    third = sh(GATE, f"cp fence.yaml copy.yaml; {init} --add -o copy.yaml --name third {store.url.replace('job@', 'reader@')}")
    assert "upstream.username" not in third and sh(GATE, "grep -c 'username: gate' copy.yaml") == "3\n", third

    store.apply(indented(sh(GATE, f"{store.variables} fencegate lock-down --undo {kind}_2")), "one")
    FILE.write_text(alone)
    sh(GATE, second.serve)
    writers = {name for name, action in directly(store, TABLE) if action == ("write", "own")}
    assert writers == {"another account"}, writers
    assert who_gets_what(store, first)[0] == {("the job", one) for one in PLACES}


def postgres():
    store = ChangingPostgres()
    sh(STORE, f"{PSQL} own", "GRANT ALL ON t TO other")
    share(store, f"{PSQL} postgres", "CREATE USER gate PASSWORD 'of-the-gate'; GRANT pg_read_all_stats, pg_signal_backend TO gate")


def mariadb():
    store = ChangingMariaDb()
    sh(STORE, MARIADB, "GRANT ALL ON own.* TO other")
    share(store, MARIADB, "CREATE USER gate IDENTIFIED BY 'of-the-gate'; GRANT CONNECTION ADMIN, PROCESS ON *.* TO gate")


def password_of_the_locked_account():
    """`ALTER USER job` without a host changes the account that the lock-down has left, and not the job's."""
    store = ChangingMariaDb()
    steps = Steps.begin(f"{store.variables} fencegate init --name nightly --jobs job1 {store.url}", "")
    store.apply(steps.lock_down, None)

    def step(words=""):
        return attempt(STORE, MARIADB, "\n".join(indented(sh(GATE, f"{store.variables} fencegate lock-down {words}"))))

    sh(STORE, MARIADB, "ALTER USER job IDENTIFIED BY 'another-password'")
    assert "closed" in sh(JOB2, f"MYSQL_PWD=another-password fencegate bypass --store {store.url}")
    store.revoke_second()
    assert (done := step()).returncode == 0 and "has no effect" in done.stdout, done
    assert "ERROR 1356" in sh(STORE, f"! {MARIADB} 2>&1", "INSERT INTO own.through VALUES (1)")

    # An earlier version has left its account without a sign.
    sh(STORE, MARIADB, "ALTER USER job REQUIRE NONE")
    for words, cure in [("", "REQUIRE SUBJECT"), ("--undo", "RENAME USER")]:
        assert (done := step(words)).returncode != 0 and cure in done.stderr.splitlines()[-1], done
    sh(STORE, MARIADB, "ALTER USER job ACCOUNT UNLOCK")
    assert (done := step()).returncode != 0 and "an open account" in done.stderr.splitlines()[-1], done
    sh(STORE, MARIADB, "ALTER USER job IDENTIFIED BY '' ACCOUNT LOCK")
    assert step().returncode == 0
    sh(STORE, MARIADB, "ALTER USER job IDENTIFIED BY 'another-password'")
    for _ in range(2):
        assert (done := step("--undo")).returncode == 0, done
    sh(JOB1, f"URL={store.url}; {ADDRESS} {store.script(TABLE['the job'], 'write', 'own')}")
    assert sh(STORE, MARIADB, "SELECT host FROM mysql.user WHERE user = 'job'").split() == ["Host", "%"]


def outdated_way_back():
    """The operator has saved the output of `--undo`, and has then moved the gate. `--force` goes on after an error, as a terminal does."""
    store = ChangingMariaDb()
    steps = Steps.begin(f"{store.variables} fencegate init --name nightly --jobs job1 {store.url}", "")
    store.apply(steps.lock_down, None)
    saved = "\n".join(indented(sh(GATE, f"{store.variables} fencegate lock-down --undo")))

    def accounts():
        return sh(STORE, MARIADB, "SELECT user, host FROM mysql.user WHERE user IN ('job', 'fencegate_locked') ORDER BY 1, 2")

    sh(STORE, MARIADB, f"RENAME USER job@'{GATE.address}' TO job@'{JOB2.address}'")
    before = accounts()
    said = attempt(STORE, f"{MARIADB} --force", saved).stderr
    assert accounts() == before, accounts()
    assert "the account of the job has moved" in said.splitlines()[-1], said

    sh(STORE, MARIADB, f"RENAME USER job@'{JOB2.address}' TO job@'{GATE.address}'")
    for _ in range(2):
        sh(STORE, MARIADB, saved)
        assert accounts().split()[2:] == ["job", "%"]


if __name__ == "__main__":
    main(postgres, mariadb, password_of_the_locked_account, outdated_way_back)
