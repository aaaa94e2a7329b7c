"""The unit for a server in docs/hold.md, with Debian's gunicorn on two hosts."""

from checks import check, expect
from hosts import STORE, sh, until
from init import PASSWORD
from servers import PSQL
from timers import UNITS

# The answer to /slow waits for the file `go`.
APP = """
import os, time
def app(request, start):
    if request["PATH_INFO"] == "/slow":
        open("began", "w").close()
        while not os.path.exists("go"):
            time.sleep(0.1)
    start("200 OK", [])
    return [b"done"]
"""
SERVES = "curl -sf 127.0.0.1:8000"


def follow(guide, jobs):
    first, second = jobs
    for machine in jobs:
        machine.write(f"{UNITS}/web.service", guide.text("# web.service\n"))
        machine.write("/srv/web/web.yaml", guide.text("# /srv/web/web.yaml\n"))
        machine.write("/srv/web/app.py", APP)
        machine.write("/home/job/.pgpass", f"store:5432:app_locks:job:{PASSWORD}\n")
        sh(machine, "chmod 600 ~job/.pgpass; chown -R job: /srv/web ~job")
    with check("the server runs on one host, and a stop of the waiting one is a success"):
        sh(first, "systemctl enable --now web")
        until(first, SERVES)
        start_waiting(second)
        sh(second, f"! {SERVES} && systemctl stop web")
        assert_stopped(second, 143)
    with check("a reload of the server lets its request finish"):
        during_request(first, "systemctl reload web", "Handling signal: hup")
        until(first, SERVES)
        expect(first.unit("web")["NRestarts"], "0")
    with check("a stop of the server lets its request finish, is a success, and the other host takes over"):
        start_waiting(second)
        during_request(first, "systemctl stop --no-block web", "Handling signal: term")
        assert_stopped(first, 0)
        until(second, SERVES)
    with check("after a lost lock, systemd starts the server again"):
        sh(STORE, f"{PSQL} app", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'app_locks'")
        until(second, f"systemctl show web | grep -x NRestarts=1 && {SERVES}")


def start_waiting(machine):
    # systemd forgets the end of a unit that nothing refers to.
    sh(machine, "systemctl enable --now web")
    until(STORE, f"{PSQL} app -c \"TABLE pg_stat_activity\" | grep 'app_locks.*{machine.host.address}'")


def during_request(machine, command, logged):
    sh(machine, f"cd /srv/web; rm -f began go answer; {SERVES}/slow > answer 2>&1 &")
    until(machine, "test -e /srv/web/began")
    sh(machine, command)
    until(machine, f"journalctl --unit web | grep '{logged}'")
    sh(machine, "sleep 2; touch /srv/web/go")
    until(machine, "grep -x done /srv/web/answer")


def assert_stopped(machine, code):
    until(machine, "systemctl show web | grep -Ex 'ActiveState=(inactive|failed)'")
    unit = machine.unit("web")
    expect((unit["Result"], int(unit["ExecMainStatus"])), ("success", code))
    sh(machine, "! pgrep --list-full --uid job")
