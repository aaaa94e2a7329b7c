"""Does each task of docs/changes.md at a real store. After each one, the table of access.py must show that nobody gets more
through the gate than the store allows now, that the job gets no less, and that it can't write directly.
"""

import json
import re

from access import ACTIONS, CLIENTS, RAISE, Client, directly, mark, through_gate
from accounts import MariaDb, Minio, Postgres, Redis, WebDav
from guide import Guide
from hosts import GATE, JOB1, JOB2, NETWORK, STORE, main, sh, start, until
from init import PASSWORD, Steps, indented
from servers import ACCESS, MARIADB, PSQL
from setting import DATA, PATIENCE

NEW_GATE = NETWORK.add("gate2")
NEW_PASSWORD = "the-second-password"
FILE = DATA / "gate/fence.yaml"
SECOND = ("write", "second")


class ChangingMinio(Minio):
    listener = "s3"
    second_job = f"AWS_ACCESS_KEY_ID=other AWS_SECRET_ACCESS_KEY={PASSWORD}", "http://store:9000/reports/closed"

    def apply(self, lines, _undo):
        sh(GATE, "\n".join(lines))

    def change_password(self, _gate):
        sh(GATE, f"mc admin user add store job {NEW_PASSWORD}; echo {NEW_PASSWORD} > fence.s3-job-secret-key")

    def revoke_second(self):
        sh(GATE, "mc admin policy detach store p2 --user job")


class ChangingRedis(Redis):
    listener = "redis"
    second_job = None

    def apply(self, lines, _undo):
        sh(GATE, "export REDISCLI_AUTH=administrator\n" + "\n".join(lines))

    def change_password(self, _gate):
        sh(GATE, f"echo {NEW_PASSWORD} > fence.redis-job-password")

    def revoke_second(self):
        sh(STORE, "redis-cli -e -a administrator ACL SETUSER job resetkeys '~own' '~fencegate*'")


class ChangingWebDav(WebDav):
    listener = "files"
    second_job = WebDav.variables, "http://other@store:9002/closed"

    def __init__(self):
        super().__init__()
        self.blocks = {}

    def apply(self, lines, undo):
        if undo:
            self.blocks = {} if undo == "all" else {name: text for name, text in self.blocks.items() if "closed" not in name}
        self.blocks |= {found[1]: found[0] for found in re.finditer(r'(?s)<Location "(.*?)">.*?</Location>\n', "\n".join([*lines, ""]))}
        sh(STORE, "cat > lock-down", "".join(self.blocks.values()))
        self.restart()

    def restart(self):
        self.server.terminate()
        self.server.wait(PATIENCE)
        self._start()

    def change_password(self, _gate):
        sh(STORE, f"sed -i /^job:/d users; echo job:$(openssl passwd -apr1 {NEW_PASSWORD}) >> users")
        sh(GATE, f"echo {NEW_PASSWORD} > fence.files-job-password")

    def revoke_second(self):
        sh(STORE, "sed -i '/<Location .second>/{n;s/job/nobody/}' httpd.conf")
        self.restart()


class ChangingPostgres(Postgres):
    listener = "postgres"
    second_job = Postgres.variables, "postgres://other@store:5432/closed"

    def apply(self, lines, undo):
        """Only the lock-down's lines have a user in quotes."""
        new = [line for line in lines if line.startswith("host")]
        users = {line.split()[2] for line in new} or ({'"job"', '"other"'} if undo == "all" else {'"other"'})
        ACCESS.write_text("".join(line for line in ACCESS.read_text().splitlines(True) if line.split()[2] not in users))
        self.allow("".join(f"{line}\n" for line in new))
        sh(STORE, f"{PSQL} own", "\n".join(line for line in lines if line not in new))

    def change_password(self, _gate):
        sh(STORE, f"{PSQL} own", f"ALTER USER job PASSWORD '{NEW_PASSWORD}'")

    def revoke_second(self):
        sh(STORE, f"{PSQL} second", "ALTER TABLE t OWNER TO admin")


class ChangingMariaDb(MariaDb):
    listener = "mysql"
    # Its account would need another password than the job's in the same variable.
    second_job = None

    def __init__(self):
        super().__init__()
        sh(STORE, MARIADB, "CREATE DEFINER = job VIEW own.through AS SELECT * FROM second.t")

    def apply(self, lines, _undo):
        sh(STORE, MARIADB, "\n".join(lines))

    def change_password(self, gate):
        sh(STORE, MARIADB, f"ALTER USER job@'{gate.address}' IDENTIFIED BY '{NEW_PASSWORD}'")

    def revoke_second(self):
        sh(STORE, MARIADB, f"REVOKE ALL ON second.* FROM job@'{GATE.address}'")


class Month:
    """A set-up, and what its job may do at the store now."""

    def __init__(self, store):
        self.store, self.gate, self.clients = store, GATE, dict(CLIENTS)
        self.variables = store.variables
        self.guide = Guide("docs/changes.md")
        self.before = directly(store)
        self.jobs = ["the job"]
        self.rights = {action for name, action in self.before if name == "the job"} - ({SECOND} if store.loss else set())
        self.steps = Steps.begin(f"{store.variables} fencegate init --strict --name nightly --jobs job1 {store.url}", "")
        store.apply(self.steps.lock_down, None)

    def lock_down(self, words="", undo=None):
        lines = indented(sh(GATE, f"{self.variables} fencegate lock-down {words}"))
        self.store.apply(lines, undo)

    def check(self, task):
        wanted = {(name, action) for name in self.jobs for action in self.rights}
        assert (found := through_gate(self.store, self.steps, self.clients, self.gate)) == wanted, (task, found ^ wanted)
        writers = {name for name, action in directly(self.store, self.clients) if action == ("write", "own")}
        assert not writers, (task, writers)

    def new_password(self):
        self.store.change_password(self.gate)
        self.clients |= {"the old password": Client("job", PASSWORD), "the job": Client("job", NEW_PASSWORD)}
        self.clients["another host"] = Client("job", NEW_PASSWORD, JOB2)
        self.variables = self.variables.replace(PASSWORD, NEW_PASSWORD)
        until(JOB1, self.steps.as_holder(mark(GATE), self.store.script(self.clients["the job"], "read", "own")))

    def new_host(self):
        FILE.write_text(FILE.read_text().replace("cidr: [", f"cidr: [{JOB2.address}, "))
        self.guide.run(GATE, "fencegate reload", lambda command: f"{self.variables} {command}")
        self.guide.assert_all_compared()
        self.jobs.append("another host")

    def new_place(self):
        if self.store.loss:
            added = Steps(sh(GATE, f"{self.variables} fencegate init --add --name nightly {self.store.url.replace('own', 'second')}"))
            assert "More rules in" in added.text and "New listeners" not in added.text, added.text
            sh(GATE, added.serve)
            self.lock_down()
            self.rights.add(SECOND)
            assert ("the job", SECOND) not in directly(self.store, {"the job": self.clients["the job"]})

    def lost_right(self):
        self.store.revoke_second()
        self.lock_down()
        self.rights.remove(SECOND)
        if isinstance(self.store, MariaDb):
            assert "ERROR 1356" in sh(STORE, f"! {MARIADB} 2>&1", "INSERT INTO own.through VALUES (1)")

    def job_that_comes_and_goes(self):
        if not self.store.second_job:
            return
        variables, url = self.store.second_job
        other, writes = {"other": self.clients["another account"]}, ("other", ("write", "closed"))
        alone, listener = FILE.read_text(), f"{self.store.listener}_2"
        sh(GATE, f"{variables} fencegate init --add --name billing --jobs job1 {url}; fencegate reload -c fence.yaml")
        self.store.apply(indented(sh(GATE, f"{variables} fencegate lock-down {listener}")), None)
        assert writes not in directly(self.store, other)
        self.store.apply(indented(sh(GATE, f"{variables} fencegate lock-down --undo {listener}")), "one")
        FILE.write_text(alone)
        sh(GATE, "fencegate reload -c fence.yaml")
        assert writes in directly(self.store, other)

    def moved_gate(self):
        self.steps.gate.terminate()
        self.steps.gate.wait(PATIENCE)
        self.lock_down(f"--gate {NEW_GATE.address}")
        # There and back again.
        self.store.apply(indented(sh(NEW_GATE, f"{self.variables} fencegate lock-down -c {FILE} --gate {GATE.address}")), None)
        self.lock_down(f"--gate {NEW_GATE.address}")
        FILE.write_text(FILE.read_text().replace(GATE.address, NEW_GATE.address))
        self.steps.hold = self.steps.hold.replace(GATE.address, NEW_GATE.address)
        self.gate = NEW_GATE
        start(NEW_GATE, f"fencegate serve -c {FILE}")
        until(NEW_GATE, f"fencegate health --ready --upstreams -c {FILE}")

    def taken_out(self):
        self.store.apply(indented(sh(NEW_GATE, f"{self.variables} fencegate lock-down -c {FILE} --undo")), "all")
        wanted = {(name, action) for name, action in self.before if action != SECOND}
        assert (found := directly(self.store, self.clients)) == wanted, found ^ wanted


def all_tasks(store):
    month = Month(store)
    month.check("the first day")
    for task in [month.lock_down, month.new_password, month.new_host, month.new_place, month.lost_right, month.job_that_comes_and_goes, month.moved_gate]:
        task()
        month.check(task.__name__)
    assert month.rights == {*ACTIONS[:2], RAISE}
    month.taken_out()


def minio():
    all_tasks(ChangingMinio())
    assert "fencegate-" not in sh(GATE, "mc admin policy list store")


def redis():
    all_tasks(ChangingRedis())
    sh(STORE, "redis-cli -e -a administrator ACL DELUSER job")
    assert "no user job" in sh(GATE, "! REDISCLI_AUTH=administrator fencegate lock-down --run redis 2>&1")


def webdav():
    all_tasks(ChangingWebDav())


def postgres():
    all_tasks(ChangingPostgres())


def mariadb():
    all_tasks(ChangingMariaDb())
    assert sh(STORE, MARIADB, "SELECT host FROM mysql.user WHERE user IN ('job', 'fencegate_locked')").split() == ["Host", "%"]


def redis_opened_by_a_new_password():
    """Against the advice, the password is changed at the store too. `verify` finds that, and a second run mends it."""
    sh(STORE, "cat > redis.conf", f"requirepass {PASSWORD}\n")
    start(STORE, "redis-server redis.conf")
    start(STORE, "redis-server --port 7000 --requirepass lock --appendonly yes --appendfsync always")
    until(STORE, "redis-cli PING && redis-cli -p 7000 PING")
    steps = Steps.begin(f"REDISCLI_AUTH={PASSWORD} fencegate init --name nightly --jobs job1 redis://store", "")
    assert "only in /run/data/gate/fence.redis-job-password" in steps.text, steps.text
    sh(GATE, steps.lines(""))
    new = "with a space, a 'quote\" and a \\"
    sh(GATE, "cat > fence.redis-job-password", f"{new}\r\n")
    sh(GATE, "REDISCLI_AUTH=$(cat fence.redis-password) redis-cli -e -h store -x ACL SETUSER default", f">{new}")
    sh(JOB1, "cat > password", new)
    verify = f'REDISCLI_AUTH=$(cat password) LOCK_URL=redis://:lock@store:7000; export REDISCLI_AUTH; {steps.verify} --json'

    def failed():
        [place] = json.loads(sh(JOB1, f"{verify} || true"))["places"]
        return [one["check"] for one in place["checks"] if one["result"] == "fails"]

    sh(GATE, "fencegate reload -c fence.yaml")
    assert failed() == ["direct-write"]
    script = sh(GATE, "fencegate lock-down --script redis")
    assert sh(GATE, "cat fence.redis-password").strip() not in script and "quote" not in script
    sh(GATE, "sh", script)
    assert failed() == []
    sh(GATE, "fencegate lock-down --undo --run redis")
    assert failed() == ["direct-write"]


def redis_with_mistakes():
    """The job's first password looks as if a script had made it, and the user default has none."""
    first = "0123456789" * 4
    sh(STORE, "cat > redis.conf", f"protected-mode no\nuser job on >{first} ~* &* +@all\n")
    start(STORE, "redis-server redis.conf")
    until(GATE, "redis-cli -h store PING")
    sh(GATE, f"REDISCLI_AUTH={first} fencegate init --name nightly --jobs job1 redis://job@store")
    sh(GATE, f"echo {NEW_PASSWORD} > fence.redis-job-password")
    run = "fencegate lock-down --run redis 2>&1"
    assert "another run" in sh(GATE, f"! flock fence.redis-password {run}")
    assert "takes clients without a password" in sh(GATE, run)
    assert "WRONGPASS" in sh(JOB1, f"redis-cli -h store AUTH job {first}")
    of_gate = sh(GATE, "cat fence.redis-password")
    sh(STORE, "redis-cli CONFIG SET requirepass administrator")
    assert "Warning" not in sh(GATE, f"REDISCLI_AUTH=administrator {run}")
    assert sh(GATE, "cat fence.redis-password") == of_gate


if __name__ == "__main__":
    main(minio, redis, webdav, postgres, mariadb, redis_opened_by_a_new_password, redis_with_mistakes)
