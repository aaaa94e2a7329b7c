"""Follows docs/cron-job.md with real stores, but without systemd and cron. tests/shipped/cron_guide.py has those."""

import json
import os
import re
import shutil
import signal
from pathlib import Path

from guide import Guide, named
from hosts import GATE, JOB1, JOB2, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps
from servers import ACCESS, PSQL, start_minio, start_postgres
from setting import DATA, PATIENCE
from unit import install_unit


class Reader:
    """Does what the page says, and counts the commands.

    A line for a shell, a file to save or change, and a block to paste each count as one, even if both hosts of the job need it.
    """

    def __init__(self, guide, gate, jobs):
        self.guide, self.gate, self.jobs = guide, gate, jobs
        self.commands = set()

    def run(self, host, part, change=lambda command: command):
        self.commands.update(self.guide.text(part).splitlines())
        return self.guide.run(host, part, change)

    def init(self):
        """Returns what `init` has printed."""
        self.commands.add("save job.env")
        self.guide.save(self.gate, "job.env", change=lambda text: text.replace("=SECRET", f"={PASSWORD}"))
        return self.run(self.gate, "fencegate init")

    def prepare_lock(self, steps):
        self.commands.add(steps.preparation)
        sh(STORE, f"{PSQL} app", steps.preparation)

    def copy_files(self):
        self.commands.update(["copy both files", "give them to the job's user"])
        written = sh(self.gate, "cat nightly.yaml")
        assert keys_of(written) == keys_of(self.guide.text("# nightly.yaml\n")), written
        for host in self.jobs:
            sh(host, "cat > job; chmod +x job", self.guide.text("# job\n"))
            for name in ["nightly.yaml", "job.env"]:
                shutil.copy(DATA / self.gate.name / name, DATA / host.name)

    def lock_down(self, steps):
        access, statements, script = steps.blocks
        alias = "mc alias set store http://store:9000 admin administrator --api S3v4"
        self.commands.update([access, statements, alias, *script.splitlines()])
        ACCESS.write_text(steps.lines("host ") + ACCESS.read_text())
        sh(STORE, f"{PSQL} app", statements)
        sh(self.gate, f"{alias}\n{script}")

    def set_keys(self, part):
        """Sets the keys of this block in the job's file, which has most of them as comments."""
        self.commands.add(self.guide.text(part))
        for host in self.jobs:
            file = DATA / host.name / "nightly.yaml"
            file.write_text(with_keys(file.read_text(), self.guide.text(part)))

    def crontab(self):
        self.commands.add("crontab -e")
        return self.guide.text("0 2 * * *")

    def assert_few_commands(self):
        assert len(self.commands) <= 15, self.commands


def keys_of(text):
    return [line for line in re.sub(r" *#.*", "", text).splitlines() if line]


def with_keys(text, lines):
    for line in lines.splitlines():
        text, count = re.subn(rf"(?m)^(# )?{line.split(':')[0]}:.*", line, text)
        text += "" if count else f"{line}\n"
    return text


def cron_job():
    start_stores()
    serve = install_unit()
    guide = Guide("docs/cron-job.md")
    reader = Reader(guide, GATE, [JOB1, JOB2])
    for url in ["postgres://job@store/app", "http://store:9000/reports"]:
        assert "sudo -E" in sh(GATE, f"! SUDO_COMMAND='fencegate init --service' fencegate init --service {url} 2>&1")
    steps = Steps(reader.init())
    plain = sh(GATE, guide.text("fencegate init").replace("--service", "--strict") + "rm -r fence.*")
    for text, lines_max in [(steps.text, 44), (plain, 42)]:
        assert len(text.splitlines()) <= lines_max and len(text.split()) <= 460, text
    assert [f"{command}\n" for command in [steps.serve, steps.hold]] == [guide.text("systemctl"), guide.text("hold -f nightly")]
    assert guide.text("fencegate verify") == f"{steps.verify}\n"
    start(GATE, serve)
    reader.run(GATE, "systemctl", lambda _: "until fencegate health --ready; do sleep 0.2; done")
    reader.prepare_lock(steps)
    reader.copy_files()
    assert reader.run(JOB1, "hold -f nightly") == ""
    places = json.loads(sh(JOB1, f"! {steps.verify} --json"))["places"]
    assert [[one["check"] for one in place["checks"] if one["result"] == "fails"] for place in places] == [["direct-write"]] * 2
    reader.lock_down(steps)
    reader.run(JOB2, "hold -f nightly")
    for host in [JOB1, JOB2]:
        reader.run(host, "fencegate verify")
    for job, code in [("true", 76), ("false", 1)]:
        assert attempt(JOB1, f"{steps.hold} -- {job}").returncode == code
    with_a_paused_holder(steps.hold)

    reader.set_keys("if_busy")
    with_both_timers(guide, reader.crontab())
    reader.assert_few_commands()
    guide.run(JOB1, "fencegate status", lambda command: command.replace("/srv/nightly", f"{DATA}/job1"))
    reader.set_keys("lease: true")
    sh(JOB1, named("lease", f"{steps.hold} --at-least 1ms"))
    guide.run(GATE, "shutdown_timeout")
    guide.assert_all_used()
    with_another_application(guide)


def start_stores():
    start_postgres("app")
    start_minio("reports", "photos", "logs")
    sh(STORE, f"{PSQL} app", "CREATE TABLE runs (who text); GRANT ALL ON runs TO public; GRANT ALL ON SCHEMA public TO public")
    for user, kind in [("job", "md5"), ("shop", "scram-sha-256")]:
        sh(STORE, f"{PSQL} app", f"SET password_encryption = '{kind}'; CREATE USER {user} PASSWORD '{PASSWORD}'")
        sh(GATE, f"mc admin user add store {user} {PASSWORD} && mc admin policy attach store readwrite --user {user}")


def with_a_paused_holder(hold):
    """The first host's `hold` is paused, and the second takes over. Then the first job writes."""
    late = "sh -c 'kill -STOP $PPID; touch paused; until [ -e go ]; do sleep 0.1; done; touch goes; ./job'"
    paused = start(JOB1, f"{hold} --ttl 4s -- {late}")
    until(JOB1, "test -e paused")
    sh(JOB2, named("next", hold))
    until(JOB1, "touch go && test -e goes")
    paused.send_signal(signal.SIGCONT)
    assert paused.wait(PATIENCE) == 76
    assert sh(GATE, "mc cat store/reports/today") == "next\n"


def with_both_timers(guide, crontab):
    """One host has the lines for cron, and the other the unit. Neither gets the user's variables or folder."""
    program = Path(shutil.which("fencegate"))
    path, line = crontab.replace("/usr/local/bin", str(program.parent)).replace("/srv/nightly", f"{DATA}/job2").splitlines()
    bare = f"exec env -i -C / HOME={DATA} {path} "
    first = start(JOB2, named("job2", bare + line.split(maxsplit=5)[5]))
    until(GATE, f"mc cat store/reports/today | grep job2 && ! pgrep --parent {first.pid}")
    here = {"/srv/nightly": f"{DATA}/job1", "=fencegate": f"={program}"}
    guide.save(JOB1, "nightly.service", "nightly.timer", change=lambda text: re.sub("|".join(here), lambda old: here[old[0]], text))
    assert "nightly" not in sh(JOB1, "systemd-analyze verify ./nightly.service ./nightly.timer 2>&1")
    unit = dict(re.findall(r"(\w+)=(.*)", sh(JOB1, "cat nightly.service")))
    assert sh(JOB1, f"{bare}{unit['ExecStart']} 2>&1") == ""
    first.terminate()
    assert first.wait(PATIENCE) == 0


def with_another_application(guide):
    os.environ.update(PGPASSWORD=PASSWORD, AWS_ACCESS_KEY_ID="shop", AWS_SECRET_ACCESS_KEY=PASSWORD)
    sh(JOB1, named("shop", "AWS_ENDPOINT_URL_S3=http://store:9000 DATABASE_URL=postgres://shop@store/app ./job"))
    assert sh(STORE, f"{PSQL} app", "TABLE runs").split() == ["job1", "job2", "next", "job2", "lease", "shop"]
    assert sh(STORE, f"{PSQL} app", "SELECT tablename FROM pg_tables WHERE schemaname = 'public'") == "runs\n"
    assert sh(GATE, "mc find store/reports") == "store/reports/today\n"

    # A second gate on that host, for two buckets.
    os.environ.update(LOCK_URL="postgres://job@store/app_locks")
    init = "fencegate init -o shop.yaml --name shop --jobs job1,job2 http://store:9000/photos http://store:9000/logs/shop"
    upload = guide.text("# job\n").splitlines()[-1]
    steps = Steps.begin(init, upload.replace("reports", "photos") + "\n" + upload.replace("reports", "logs/shop"))
    assert "`fencegate lock-down -c shop.yaml`" in steps.text
    sh(GATE, steps.lines(""))
    steps.assert_closed()


if __name__ == "__main__":
    main(cron_job)
