"""Follows docs/cron-job.md from the release's archive alone. The gate and both jobs each have a Debian without Rust.

The page is the one in the archive. The stores are those of tests/protection, on a fourth host.
"""

import os
import re
import shutil
import signal
from unittest.mock import patch

import timers
import web_unit
from checks import check, expect
from guide import Guide
from hosts import GATE, JOB1, JOB2, STORE, attempt, sh, until
from init import PASSWORD, Steps
from machine import WORK, boot, child_of
from servers import ACCESS, PSQL, start_minio, start_postgres
from setting import PATIENCE


def run(given):
    start_stores()
    gate, *jobs = boot(GATE, JOB1, JOB2)
    with check("the archive installs on hosts without Rust"):
        for machine in [gate, *jobs]:
            install(machine, given["FENCEGATE_ARCHIVE"])
    [archive] = gate.path("/root").glob("fencegate-*/")
    guide = Guide(archive / "docs/cron-job.md")
    protect(guide, gate, jobs)
    with check("the settings for a long job work"):
        guide.run(gate, "shutdown_timeout")
        guide.run(jobs[0], "--ttl 5m")
    with check("the gate moves into the archive's unit, and keeps its marks"):
        move_into_unit(guide, gate, archive)
        sh(jobs[0], "./nightly")
    timers.follow(guide, gate, jobs)
    with check("each block of the page has run"):
        guide.assert_all_used()
    web_unit.follow(Guide(archive / "docs/hold.md"), jobs)


def start_stores():
    start_postgres("app")
    start_minio("reports")
    tables = "CREATE TABLE runs (who text); GRANT ALL ON runs TO public; GRANT ALL ON SCHEMA public TO public"
    sh(STORE, f"{PSQL} app", f"{tables}; CREATE USER job PASSWORD '{PASSWORD}'")
    sh(GATE, f"mc admin user add store job {PASSWORD} && mc admin policy attach store readwrite --user job")


def install(machine, archive):
    shutil.copy(archive, machine.path("/root"))
    expect(attempt(machine, "command -v cargo rustc fencegate").stdout, "")
    sh(machine, "cd; tar -xf fencegate-*.tar.gz; sudo install fencegate-*/fencegate /usr/local/bin/; fencegate --version")


def protect(guide, gate, jobs):
    with check("init and serve start the gate"):
        guide.save(gate, "job.env", change=with_password)
        printed = guide.run(gate, "fencegate init")
        # `Steps` checks the new configuration on the gate's host, which is a machine here.
        with patch("init.GATE", gate):
            steps = Steps(printed)
        until(gate, "fencegate health --ready")
    with check("the job writes to both stores from each host"):
        sh(STORE, f"{PSQL} app", steps.preparation)
        for machine in jobs:
            guide.save(machine, "job", "job.env", "nightly", change=with_password)
            guide.run(machine, "chmod")
            timers.assert_last_writer(machine)
        guide.run(gate, "fences list")
    with check("after the lock-down, verify passes on each host"):
        ACCESS.write_text(steps.lines("host ") + ACCESS.read_text())
        sh(STORE, f"{PSQL} app", steps.blocks[1])
        shutil.copy(shutil.which("mc"), gate.path("/usr/local/bin"))
        sh(gate, f"mc alias set store http://store:9000 admin administrator --api S3v4\n{steps.blocks[2]}")
        for machine in jobs:
            guide.run(machine, "fencegate verify")


def with_password(text):
    return text.replace("=SECRET", f"={PASSWORD}")


def move_into_unit(guide, gate, archive):
    """Does what the top of the unit's file says, and then "As a service" of docs/operating.md."""
    marks = "fencegate fences list --json {} | grep -o '\"highest\": *\"*[0-9]*'".format
    before = sh(gate, marks("-c fence.yaml"))
    [serving] = guide.background
    os.kill(child_of(serving), signal.SIGTERM)
    expect(serving.wait(PATIENCE), 0)

    steps = (archive / "packaging/fencegate.service").read_text().split("Without the Debian package")[1]
    sh(gate, "\n".join([f"cd ~/{archive.name}", *re.findall(r"(?m)^#   (.*)", steps)]))
    sh(gate, "mv fence.yaml /etc/fencegate/fencegate.yaml; mv fence.* /var/lib/fencegate; chown -R fencegate: /var/lib/fencegate")
    sh(gate, f"sed -i 's|{WORK}/|/var/lib/fencegate/|g' /etc/fencegate/fencegate.yaml; systemctl enable --now fencegate")
    expect(sh(gate, marks("-c /etc/fencegate/fencegate.yaml")), before)
