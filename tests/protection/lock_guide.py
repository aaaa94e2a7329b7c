"""Follows docs/only-the-lock.md with each of its three servers."""

import os
import re
import shlex
import shutil
import signal

from guide import ROOT, Guide
from hosts import JOB1, JOB2, STORE, sh, start, until
from init import PASSWORD
from servers import MARIADB, PSQL, start_mariadb, start_postgres
from setting import DATA, PATIENCE


def only_the_lock():
    start_lock_servers()
    guide = Guide("docs/only-the-lock.md")
    urls = re.findall(r"\| `(\w+://.*?)` \|", (ROOT / guide.page).read_text())
    assert len(urls) == 3
    os.environ.update(REDISCLI_AUTH=PASSWORD)
    for name, text in {".pgpass": f"store:5432:app:job:{PASSWORD}\n", ".my.cnf": f"[client]\npassword={PASSWORD}\n"}.items():
        (DATA / name).write_text(text)
        (DATA / name).chmod(0o600)
    line = guide.text("0 2 * * *").split(maxsplit=5)[5].replace("/usr/local/bin/fencegate", shutil.which("fencegate"))
    for url in urls:
        guide.run(JOB1, "the lock works", lambda command, url=url: command.replace(urls[0], url))
        with_one_line(line.replace(urls[0], url))
    guide.assert_all_used()


def start_lock_servers():
    start_postgres("app")
    sh(STORE, f"{PSQL} app", f"CREATE USER job PASSWORD '{PASSWORD}'; GRANT ALL ON SCHEMA public TO job")
    start_mariadb()
    sh(STORE, MARIADB, f"CREATE DATABASE app; CREATE USER job IDENTIFIED BY '{PASSWORD}'; GRANT ALL ON app.* TO job")
    start(STORE, f"redis-server --requirepass {PASSWORD} --appendonly yes --appendfsync always --save ''")
    until(STORE, f"redis-cli -e -a {PASSWORD} ping")


def with_one_line(line):
    """Cron gives the line to sh, with few variables. It mails what the line prints."""

    def as_cron(job, changed=line):
        script = changed.replace("/srv/nightly/job", f"sh -c '{job}'")
        return shlex.join(["env", "-i", f"HOME={DATA}", "PATH=/usr/bin:/bin", f"REDISCLI_AUTH={PASSWORD}", "sh", "-c", script])

    runs = DATA / "runs"
    runs.write_text("")
    first = start(JOB1, as_cron(f"echo $PPID >> {runs}"))
    until(JOB1, f"test -s {runs} && ! pgrep -P $(cat {runs})")
    assert sh(JOB2, as_cron(f"echo second >> {runs}")) == ""
    [hold] = runs.read_text().split()
    os.kill(int(hold), signal.SIGTERM)
    assert first.wait(PATIENCE) == 0
    hurried = line.replace("--at-least 5m", "").replace("--at-most 1h", "--at-most 500ms")
    for host in [JOB1, JOB2]:
        assert sh(host, as_cron("sleep 600", hurried)) == "exit code 124, see nightly.log\n"
        assert "it still ran after --at-most" in sh(host, "tail -1 nightly.log")
    assert sh(JOB1, as_cron("exit 3", hurried.replace("500ms", "1h"))).startswith("exit code 3,")
