"""The last steps of docs/cron-job.md: its line for cron, its timer, and the ways in which its service ends.

All files are as the page has them. Nobody sets a clock: the hosts move into a time zone in which it is almost 02:00.
"""

import asyncio
import struct
import time

from checks import check, expect
from hosts import GATE, NETWORK, STORE, sh, until
from servers import PSQL

UNITS = "/etc/systemd/system"
# Added to the page's job. It notes each TERM, and needs some seconds to clean up after the first.
LONG_JOB = """
trap 'echo TERM >> signals' TERM
: > signals
echo $$ > working
until [ -s signals ]; do sleep 0.2 || true; done
sleep 2 || true
exit 7
"""
HUNG_JOB = "echo $$ > working; sleep 600\n"
END_LOCKS_SESSION = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'app_locks'"


def follow(reader):
    guide, gate, jobs = reader.guide, reader.gate, reader.jobs
    with check("cron starts the job on both hosts, and it runs once, after at most 15 commands"):
        reader.set_keys("if_busy")
        with_cron(reader.crontab(), jobs)
        reader.assert_few_commands()
    with check("the timer fires on both hosts: the job runs once, and the other host skips it"):
        holder, other = with_timer(guide, jobs)
    with check("status names the holder"):
        assert f"holder {holder.name}," in " ".join(sh(other, as_job("fencegate status -f nightly.yaml")).split())
    with check("systemctl stop during at_least is a success, and frees the lock"):
        sh(holder, "systemctl stop nightly")
        assert_end(holder, "success", 0)
        sh(jobs[1], as_job("fencegate hold -f nightly.yaml --at-least 1ms"))
        guide.run(jobs[0], "fencegate status", as_job)
        start_long_job(guide, other)
    with check("systemctl stop sends TERM once, and the service has the job's exit code"):
        sh(other, "systemctl stop nightly")
        assert_end(other, "exit-code", 7)
        expect(sh(other, "cat signals"), "TERM\n")
    with check("systemctl stop is a success if TERM ends the job"):
        start_long_job(guide, other, HUNG_JOB)
        sh(other, "systemctl stop nightly")
        assert_end(other, "success", 143)
    with check("at_most ends a job that hangs, and the service fails with 124"):
        sh(other, "cp nightly.yaml usual.yaml; sed -i '/^at_least/d; s/^at_most: 1h/at_most: 10s/' nightly.yaml")
        start_long_job(guide, other, HUNG_JOB)
        assert_end(other, "exit-code", 124)
        sh(other, "cp usual.yaml nightly.yaml")
    lose_the_lock(guide, holder)
    with check("with the settings for a long job, it outlasts the end of the lock's connection"):
        guide.run(gate, "shutdown_timeout")
        reader.set_keys("lease: true")
        start_long_job(guide, holder)
        sh(STORE, f"{PSQL} app", END_LOCKS_SESSION)
        expect(sh(other, as_job("fencegate hold -f nightly.yaml -- false")), "")
        sh(holder, "test ! -s signals; systemctl stop nightly")
        assert_end(holder, "exit-code", 7)
    with check("without the gate, the job doesn't start, and the service fails with 125"):
        before = runs()
        sh(gate, "systemctl stop fencegate")
        sh(holder, "systemctl start nightly")
        assert_end(holder, "exit-code", 125)
        expect(runs(), before)


def as_job(command):
    return f"runuser --user job -- {command}"


def with_cron(crontab, jobs):
    before = runs()
    sh(GATE, "mc rm store/reports/today")
    two_o_clock = move_to_the_night(jobs)
    for machine in jobs:
        sh(machine, "crontab -u job - && systemctl start cron", crontab)
    time.sleep(max(0, two_o_clock - time.time()))
    for machine in jobs:
        until(machine, "journalctl --unit cron | grep '(job) CMD'")
    holder, other = only_run(before, jobs)
    until(other, "! pgrep --uid job")
    expect(runs(), [*before, holder.name])
    sh(holder, "pgrep --uid job --exact fencegate; systemctl kill cron")
    until(holder, "! pgrep --uid job")
    for machine in jobs:
        sh(machine, "crontab -u job -r && systemctl stop cron")


def with_timer(guide, jobs):
    before = runs()
    sh(GATE, "mc rm store/reports/today")
    two_o_clock = move_to_the_night(jobs)
    for machine in jobs:
        for name in ["nightly.service", "nightly.timer"]:
            machine.write(f"{UNITS}/{name}", guide.text(f"# {name}\n"))
        sh(machine, "systemctl enable --now nightly.timer")
    time.sleep(max(0, two_o_clock - time.time()))
    for machine in jobs:
        until(machine, "systemctl show nightly | grep '^ExecMainPID=[1-9]'")
    holder, other = only_run(before, jobs)
    assert_end(other, "success", 0)
    expect(runs(), [*before, holder.name])
    expect(holder.unit("nightly")["ActiveState"], "active")
    # The job has ended, and `hold` keeps the lock.
    until(holder, "test $(pgrep --count --uid job) = 1")
    return holder, other


def lose_the_lock(guide, machine):
    with check("if the lock's connection is closed, the job ends, and the service fails with 76"):
        start_long_job(guide, machine)
        sh(STORE, f"{PSQL} app", END_LOCKS_SESSION)
        assert_end(machine, "exit-code", 76)
    with check("if the lock can't be renewed, the job gets TERM, and the service fails with 76"):
        start_long_job(guide, machine)
        asyncio.run(assert_end_while_cut_off(machine))
        expect(sh(machine, "cat signals"), "TERM\n")
        until(STORE, f"test $({PSQL} app -c \"SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'\") = 0")


async def assert_end_while_cut_off(machine):
    async with NETWORK.cut([(machine.host, STORE)]):
        assert_end(machine, "exit-code", 76)


def start_long_job(guide, machine, more=LONG_JOB):
    sh(machine, "rm -f working; cat > job; systemctl start nightly", guide.text("# job\n") + more)
    until(machine, "test -s working")
    assert_last_writer(machine)


def assert_end(machine, result, code):
    until(machine, "systemctl show nightly | grep -Ex 'ActiveState=(inactive|failed)'")
    unit = machine.unit("nightly")
    expect((unit["Result"], int(unit["ExecMainStatus"])), (result, code))
    sh(machine, "! pgrep --list-full --uid job")


def only_run(before, jobs):
    """The host that has run the job, and the other one."""
    until(STORE, f"test $({PSQL} app -c 'SELECT count(*) FROM runs') -gt {len(before)}")
    [name] = runs()[len(before) :]
    holder, other = sorted(jobs, key=lambda machine: machine.name != name)
    until(GATE, f"mc cat store/reports/today | grep {name}")
    return holder, other


def assert_last_writer(machine):
    expect((runs()[-1], sh(GATE, "mc cat store/reports/today").strip()), (machine.name, machine.name))


def runs():
    return sh(STORE, f"{PSQL} app", "TABLE runs").split()


def move_to_the_night(machines):
    """Gives them a time zone in which it will soon be 02:00, and returns that moment."""
    moment = (int(time.time()) + 30 + 59) // 60 * 60
    hour = 3600
    offset = (2 * hour - moment + 12 * hour) % (24 * hour) - 12 * hour
    # A zone file with one offset and no transitions (RFC 8536).
    zone = struct.pack(">4s16x6llBB4s", b"TZif", 0, 0, 0, 0, 1, 4, offset, 0, 0, b"TST")
    for machine in machines:
        machine.path(f"/usr/share/zoneinfo/Night{moment}").write_bytes(zone)
        sh(machine, f"ln -sf ../usr/share/zoneinfo/Night{moment} /etc/localtime && systemctl daemon-reload")
    return moment
