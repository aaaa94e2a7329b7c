"""At MinIO, the store stays the only judge of the job's rights. A set-up of version 0.8.0 gets there without a gap."""

import json
import os
import re

from access import ACTIONS, RAISE, directly, through_gate
from accounts import Minio
from guide import ROOT
from hosts import GATE, JOB1, STORE, attempt, main, sh, start, until
from init import PASSWORD, Steps, indented
from servers import start_minio
from setting import DATA, PATIENCE

RELEASED = ROOT / "tests/released/0.8.0/minio"
INIT = "fencegate init --name nightly --jobs job1"
CURL = "curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 -H x-amz-content-sha256:UNSIGNED-PAYLOAD -u $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY"


def prepare():
    start(STORE, "redis-server --protected-mode no --appendonly yes --appendfsync always")
    os.environ.update(AWS_ACCESS_KEY_ID="job", AWS_SECRET_ACCESS_KEY=PASSWORD, LOCK_URL="redis://store")


def writes(steps, place, login=""):
    """Whether the job can write there through the gate, and directly."""
    put = f"{CURL} -X PUT -d 1 $URL/{place}/a"
    through = attempt(JOB1, login + steps.as_holder(2**62, put))
    return through.returncode == 0, attempt(JOB1, f"{login} URL=http://store:9000; {put}").returncode == 0


def verified(steps):
    """The result of each check, and whether the run has passed."""
    found = json.loads(attempt(JOB1, f"{steps.verify} --json").stdout)
    return {one["check"]: one["result"] for one in found["places"][0]["checks"]} | {"ok": found["ok"]}


def policies():
    return sorted(re.findall(r"\S*fencegate\S*", sh(GATE, "mc admin policy list store")))


def only_judge():
    start_minio("reports", "photos", "logs")
    prepare()
    sh(GATE, f"mc admin user add store job {PASSWORD}; mc admin policy attach store readwrite --user job")
    steps = Steps.begin(f"{INIT} http://store:9000/reports", "", "> gate.log 2>&1")
    sh(GATE, steps.lines(""))
    assert (found := verified(steps))["ok"] and found["rights"] == "ok", found
    sh(GATE, "mc admin user disable store job")
    assert not verified(steps)["ok"] and writes(steps, "reports") == (False, False)
    sh(GATE, steps.lines("") + "mc admin user enable store job")
    assert writes(steps, "reports") == (True, False)

    # A client's own field doesn't get in the way, and no answer has the secret.
    secret = sh(GATE, "cat fence.referer").strip()
    said = sh(JOB1, steps.as_holder(2**62, f"{CURL} -i -H 'Referer: http://mine' -X PUT -d 1 $URL/reports/a; {CURL} -i $URL/reports/a"))
    script = sh(GATE, "fencegate lock-down --script s3")
    assert secret not in said + script + steps.text + sh(GATE, "cat gate.log; curl -s 127.0.0.1:9901/api/v1/config")

    # Another file's entries stay, also for the same user.
    other = Steps(sh(GATE, f"{INIT} -o other.yaml http://store:9000/logs"))
    sh(GATE, other.lines(""))
    alone = (DATA / "gate/fence.yaml").read_text()
    assert "only with its keys" in sh(GATE, "! AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY= fencegate init --add --name nightly http://store:9000/photos 2>&1")
    more = Steps(sh(GATE, f"fencegate init --add --name nightly http://{STORE.address}:9000/photos"))
    assert more.hold.split("--via")[1] == steps.hold.split("--via")[1], more.hold
    sh(GATE, f"{more.serve}\n{more.lines('')}")
    assert writes(steps, "photos") == (True, False)
    sh(GATE, "cat > fence.yaml", alone.replace("name: s3", "name: 'the lake'"))
    sh(GATE, "fencegate lock-down --run 'the lake'")
    assert writes(steps, "photos")[1] and not writes(steps, "reports")[1] and not writes(steps, "logs")[1]
    assert len(policies()) == 2, policies()

    # A key that belongs to the user.
    sh(GATE, f"cat > fence.yaml; mc admin user svcacct add store job --access-key its-key --secret-key {PASSWORD}", alone)
    sh(GATE, f"echo its-key > fence.s3-job-access-key; fencegate reload -c fence.yaml\n{steps.lines('')}")
    assert writes(steps, "reports", "export AWS_ACCESS_KEY_ID=its-key;") == (True, False)
    sh(GATE, "fencegate lock-down --undo --run s3")
    assert writes(steps, "reports", "export AWS_ACCESS_KEY_ID=its-key;") == (True, True) and len(policies()) == 1


def mistakes():
    """`init` gets the store's IP address, and the alias has its name."""
    start_minio("reports")
    prepare()
    start(STORE, "env MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=administrator MINIO_UPDATE=off minio server other --address :9100")
    until(GATE, "mc alias set other http://store:9100 admin administrator --api S3v4 && mc admin user list other")
    for alias in ["store", "other"]:
        sh(GATE, f"mc admin user add {alias} job {PASSWORD}; mc admin policy attach {alias} readwrite --user job")
    steps = Steps.begin(f"{INIT} http://{STORE.address}:9000/reports", "")
    assert "may be another server" in sh(GATE, "! fencegate lock-down --run s3 --alias other 2>&1")
    assert "mc alias set typo" in sh(GATE, "! fencegate lock-down --run s3 --alias typo 2>&1")
    assert "fencegate-" not in sh(GATE, "mc admin policy list other")
    sh(GATE, f"export MC_HOST_given=http://admin:administrator@store:9000; fencegate lock-down --run s3 --alias given\n{steps.lines('')}")
    assert writes(steps, "reports") == (True, False)

    inside = Steps(sh(GATE, f"{INIT} -o inside.yaml http://store:9000/reports/day"))
    assert "another set-up" in sh(GATE, f"! {inside.lines('').strip()} 2>&1")
    assert writes(steps, "reports/day") == (True, False)

    sh(GATE, "openssl rand -hex 20 > fence.referer; fencegate reload -c fence.yaml")
    assert "earlier secret" in sh(GATE, "! fencegate lock-down --undo --run s3 2>&1")
    sh(GATE, steps.lines(""))
    assert writes(steps, "reports") == (True, False) and len(policies()) == 1

    sh(GATE, f"mc admin user add store next {PASSWORD}; echo next > fence.s3-job-access-key")
    assert "job can write directly again" in sh(GATE, steps.lines(""))
    sh(GATE, "mc admin user remove store next; fencegate lock-down --undo --run s3")
    assert policies() == []


def released_set_up():
    """The file and the steps are as 0.8.0 has made them, for the store of accounts.py."""
    store = Minio()
    prepare()
    sh(GATE, f"cp {RELEASED}/fence.yaml .; openssl rand -hex 20 > fence.admin-token")
    sh(GATE, f"for AT in s3 s3-job; do echo job > fence.$AT-access-key; echo {PASSWORD} > fence.$AT-secret-key; done")
    steps = Steps((RELEASED / "printed.txt").read_text())
    start(GATE, steps.serve)
    until(GATE, "fencegate health --ready")
    sh(GATE, "sh", steps.lines(""))
    return store, steps


def drop_the_copy():
    """The steps of docs/upgrading.md."""
    sh(GATE, "umask 077; openssl rand -hex 20 > fence.referer")
    sh(GATE, r"sed -i 's/^    upstream:$/&\n      referer_file: fence.referer/' fence.yaml; fencegate reload -c fence.yaml")
    said = sh(GATE, "fencegate lock-down --run s3")
    assert "copy of the job's rights" in sh(GATE, "fencegate check -c fence.yaml 2>&1")
    remove_the_user(said)


def remove_the_user(said):
    """Follows the last line that the lock-down's script has printed."""
    [removal] = re.findall(r"mc admin user remove .*", said)
    sh(GATE, r"sed -i -E 's/fence.s3-(access|secret)/fence.s3-job-\1/' fence.yaml; fencegate reload -c fence.yaml")
    sh(GATE, removal)
    sh(GATE, f"mc admin policy list store | grep -e '-{removal.split()[-1]}' | xargs -n 1 mc admin policy remove store")


def from_a_copied_user():
    _, steps = released_set_up()
    assert (found := verified(steps))["ok"] and found["rights"] == "warning", found
    assert "copy of the job's rights" in sh(GATE, "fencegate check -c fence.yaml 2>&1")
    for drift, mend in [("user disable store job", "user enable store job"), ("policy detach store p0 --user job", "policy attach store p0 --user job")]:
        sh(GATE, f"mc admin {drift}")
        assert not (found := verified(steps))["ok"] and found["rights"] == "fails", (drift, found)
        sh(GATE, f"mc admin {mend}")

    assert "upstream.referer_file" in sh(GATE, "! fencegate lock-down --run s3 2>&1")
    put = f"{CURL} -X PUT -d 1"
    both_ways = f"touch begun; until [ -e end ]; do {put} $URL/reports/own/a; if {put} http://store:9000/reports/own/a; then exit 1; fi; sleep 0.1; done"
    meanwhile = start(JOB1, steps.as_holder(2**52, both_ways))
    until(JOB1, "test -e begun")
    drop_the_copy()
    sh(JOB1, "touch end")
    assert meanwhile.wait(PATIENCE) == 0
    assert len(policies()) == 1 and "fencegate-" not in sh(GATE, "mc admin user list store --json | jq .accessKey")
    assert "warning" not in sh(GATE, "fencegate check -c fence.yaml 2>&1")
    sh(GATE, "mc admin policy detach store p0 --user job")
    assert writes(steps, "reports/own") == (False, False)


def more_for_a_copied_user():
    store, steps = released_set_up()
    wanted = {("the job", action) for action in [*ACTIONS[:2], RAISE]}
    assert (found := through_gate(store, steps)) == wanted, found ^ wanted
    sh(GATE, "mc mb store/photos; mc admin policy attach store readwrite --user job")
    add = "fencegate init --add --name nightly http://store:9000/photos"
    assert "copy of the job's rights" in sh(GATE, f"! {add} 2>&1")
    drop_the_copy()
    more = Steps(sh(GATE, add))
    sh(GATE, f"{more.serve}\n{more.lines('')}")
    assert writes(steps, "photos") == (True, False)
    sh(GATE, "mc admin policy detach store readwrite --user job")
    assert (found := through_gate(store, steps)) == wanted, found ^ wanted
    assert ("the job", ("write", "own")) not in directly(store)


def way_back_of_a_copied_user():
    _, steps = released_set_up()
    said = sh(GATE, "\n".join(indented(sh(GATE, "fencegate lock-down --undo"))))
    assert writes(steps, "reports/own") == (True, True)
    remove_the_user(said)
    assert writes(steps, "reports/own") == (True, True) and policies() == []


if __name__ == "__main__":
    main(only_judge, mistakes, from_a_copied_user, more_for_a_copied_user, way_back_of_a_copied_user)
