"""Follows docs/only-the-lock.md with each of its three servers."""

import os
import re
import shlex
import signal

from guide import ROOT, Guide, named
from hosts import JOB1, JOB2, STORE, attempt, sh, start, until
from init import PASSWORD
from servers import MARIADB, PSQL, start_mariadb, start_postgres
from setting import DATA, PATIENCE

FOLDER = DATA / "nightly"
RUNS = FOLDER / "runs"


def only_the_lock():
    start_lock_servers()
    guide = Guide("docs/only-the-lock.md")
    rows = re.findall(r"\| `(\w+://.*?)` \| `(\w+)` \|", (ROOT / guide.page).read_text())
    assert len(rows) == 3
    FOLDER.mkdir()
    for url, variable in rows:
        write_files(guide, url, variable)
        guide.run(JOB1, "the lock works", here)
        status = attempt(JOB2, here(guide.text("fencegate status")))
        assert status.returncode == 1, status
        runs_once(guide)
        guide.run(JOB2, "fencegate status", here)
        is_ended_if_it_hangs(guide)
    guide.assert_all_used()


def start_lock_servers():
    start_postgres("app")
    sh(STORE, f"{PSQL} app", f"CREATE USER job PASSWORD '{PASSWORD}'; GRANT ALL ON SCHEMA public TO job")
    start_mariadb()
    sh(STORE, MARIADB, f"CREATE DATABASE app; CREATE USER job IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON app.* TO job")
    start(STORE, f"redis-server --requirepass {PASSWORD} --appendonly yes --appendfsync always --save ''")
    until(STORE, f"redis-cli -e -a {PASSWORD} ping")


def write_files(guide, url, variable):
    job = re.sub("lock: .*", f"lock: {url}", guide.text("# /srv/nightly/nightly.yaml"))
    (FOLDER / "nightly.yaml").write_text(job.replace("lease: true\n", "") if url.startswith("redis") else job)
    variables = guide.text("# /srv/nightly/job.env")
    (FOLDER / "job.env").write_text(variables.replace("PGPASSWORD", variable).replace("SECRET", PASSWORD))
    (FOLDER / "job").write_text("#!/bin/sh\necho $PPID >> runs\n")
    (FOLDER / "job").chmod(0o755)
    RUNS.write_text("")


def runs_once(guide):
    """The second host comes after the job's end, and says nothing."""
    first = start(JOB1, as_cron(guide, JOB1))
    until(JOB1, f"test -s {RUNS} && ! pgrep -P $(cat {RUNS})")
    assert sh(JOB2, as_cron(guide, JOB2)) == ""
    [hold] = RUNS.read_text().split()
    os.kill(int(hold), signal.SIGTERM)
    assert first.wait(PATIENCE) == 0


def is_ended_if_it_hangs(guide):
    for host in [JOB1, JOB2]:
        ended = attempt(host, as_cron(guide, host, "--at-least 1ms --at-most 500ms -- sleep 600"))
        assert ended.returncode == 124 and "it still ran after --at-most" in ended.stdout, ended


def as_cron(guide, host, flags=""):
    """Cron gives the line to sh, with few variables. It mails all that the line prints."""
    path, line = guide.text("0 2 * * *").splitlines()
    path = path.replace("/usr/local/bin", f"{DATA}/.cargo/bin")
    script = f"exec {here(line.split(maxsplit=5)[5])} {flags} 2>&1"
    return named(host.name, shlex.join(["exec", "env", "-i", f"HOME={DATA}", path, "sh", "-c", script]))


def here(command):
    return command.replace("/srv/nightly", str(FOLDER))
