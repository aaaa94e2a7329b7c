"""Follows docs/cron-job.md from the release's archive alone. The gate and both jobs each have a Debian without Rust.

The page is the one in the archive. The stores are those of tests/protection, on a fourth host.
"""

import re
import shutil
from unittest.mock import patch

import timers
import web_unit
from checks import check, expect
from cron_job import Reader, start_stores
from guide import Guide
from hosts import GATE, JOB1, JOB2, attempt, sh, until
from init import Steps
from machine import WORK, boot


def run(given):
    start_stores()
    gate, *jobs = boot(GATE, JOB1, JOB2)
    with check("the archive installs on hosts without Rust, and its unit on the gate's"):
        for machine in [gate, *jobs]:
            install(machine, given["FENCEGATE_ARCHIVE"])
        [archive] = gate.path("/root").glob("fencegate-*/")
        install_unit(gate, archive)
    guide = Guide(archive / "docs/cron-job.md")
    reader = Reader(guide, gate, jobs)
    protect(reader)
    timers.follow(reader)
    with check("each block of the page has run"):
        guide.assert_all_used()
    web_unit.follow(Guide(archive / "docs/hold.md"), jobs)


def install(machine, archive):
    shutil.copy(archive, machine.path("/root"))
    expect(attempt(machine, "command -v cargo rustc fencegate").stdout, "")
    sh(machine, "cd; tar -xf fencegate-*.tar.gz; sudo install fencegate-*/fencegate /usr/local/bin/; fencegate --version")


def install_unit(gate, archive):
    """Does what the top of the unit's file says."""
    steps = (archive / "packaging/fencegate.service").read_text().split("Without the Debian package")[1]
    sh(gate, "\n".join([f"cd ~/{archive.name}", *re.findall(r"(?m)^#   (.*)", steps)]))


def protect(reader):
    gate, jobs = reader.gate, reader.jobs
    with check("init --service starts nothing, and the unit starts with its files"):
        printed = reader.init()
        # `Steps` checks the new configuration on the gate's host, which is a machine here.
        with patch("init.GATE", gate):
            steps = Steps(printed)
        expect(gate.unit("fencegate")["ActiveState"], "inactive")
        reader.run(gate, "systemctl")
        until(gate, "fencegate health --ready && grep ready /var/log/fencegate/fencegate.log")
    with check("the job writes to both stores from each host"):
        reader.prepare_lock(steps)
        reader.copy_files()
        for machine in jobs:
            sh(machine, f"useradd --create-home job; chown -R job: {WORK}; chmod 600 job.env")
            expect(reader.run(machine, "hold -f nightly", timers.as_job), "")
            timers.assert_last_writer(machine)
    with check("after the lock-down, verify passes on each host"):
        shutil.copy(shutil.which("mc"), gate.path("/usr/local/bin"))
        reader.lock_down(steps)
        for machine in jobs:
            reader.run(machine, "fencegate verify", timers.as_job)
