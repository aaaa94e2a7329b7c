"""Each kind of client tries each action: at the store before `init`, and through the gate before and after the lock-down.

Nobody may gain anything, and the job may lose only what `init` has named. Each client sends the present token through
the gate, so only its login and its host can stop it.
"""

import json
import shlex
from dataclasses import dataclass
from itertools import product

from accounts import MariaDb, Minio, Postgres, Redis, WebDav
from hosts import GATE, JOB1, JOB2, attempt, main, sh
from init import PASSWORD, Steps
from network import Host


@dataclass(frozen=True)
class Client:
    user: str
    password: str
    host: Host = JOB1


CLIENTS = {
    "the job": Client("job", PASSWORD),
    "no login": Client("job", ""),
    "a wrong login": Client("job", "not-the-password"),
    "another account": Client("other", PASSWORD),
    "a reader": Client("reader", PASSWORD),
    "the administrator without a password": Client("admin", ""),
    "another host": Client("job", PASSWORD, JOB2),
}
# The job may use its second place, but `init` gets no URL for it. Only another account may use the closed place.
ACTIONS = [("read", "own"), ("write", "own"), ("write", "second"), ("read", "closed"), ("write", "closed")]
RAISE = ("raise", "own")


def directly(store, clients=CLIENTS):
    """Each client with each action that succeeds. A client that may write may also raise the mark."""
    done = set()
    for (name, client), action in product(clients.items(), ACTIONS):
        if attempt(client.host, f"URL={store.url}; {store.script(client, *action)}").returncode == 0:
            done |= {(name, action), (name, RAISE if action == ("write", "own") else action)}
    return done


def through_gate(store, steps, clients=CLIENTS, gate=GATE):
    def run(client, action, token):
        return attempt(client.host, steps.as_holder(token, store.script(client, *action))).returncode == 0

    done = set()
    for name, client in clients.items():
        token = mark(gate)
        done |= {(name, action) for action in ACTIONS if run(client, action, token)}
        for action in ACTIONS[:2]:
            run(client, action, token + 1000)
        if mark(gate) > token:
            done.add((name, RAISE))
    return done


def mark(gate):
    return max((int(one["highest"]) for one in json.loads(sh(gate, "fencegate fences list --json"))["fences"]), default=1)


def compare(store):
    before = directly(store)
    of_job = {one for one in before if one[0] == "the job"}
    assert {action for _, action in of_job} == {*ACTIONS[:3], RAISE}, before
    assert {("a reader", ACTIONS[0]), ("another account", ACTIONS[3]), ("another account", ACTIONS[4])} <= before, before
    assert not any(name in ["no login", "a wrong login", "the administrator without a password"] for name, _ in before), before

    steps = Steps.begin(f"{store.variables} fencegate init --name nightly --jobs job1 {store.url}", "", "> gate.log 2>&1")
    if store.loss:
        assert store.loss in steps.text, steps.text
        of_job.remove(("the job", ("write", "second")))
    assert (found := through_gate(store, steps)) == of_job, found ^ of_job
    store.lock_down(steps)
    assert (found := through_gate(store, steps)) == of_job, found ^ of_job

    after = directly(store)
    assert after <= before and ("the job", ("write", "own")) not in after, after
    assert ("a reader", ACTIONS[0]) in after and ("another account", ACTIONS[4]) in after, after
    [fence] = json.loads(sh(GATE, "fencegate fences list --json"))["fences"]
    assert "client_login=job" in sh(GATE, f"fencegate fences history {fence['resource']} --log gate.log")
    change = shlex.quote(json.dumps({"resource": fence["resource"], "token": "99999"}))
    assert "unauthorized" in sh(GATE, f"curl --json {change} http://127.0.0.1:9901/api/v1/fences/raise")
    assert 'reason="host"' in sh(GATE, "curl http://127.0.0.1:9901/metrics")


def minio():
    compare(Minio())


def webdav():
    compare(WebDav())


def redis():
    compare(Redis())


def postgres():
    compare(Postgres())


def mariadb():
    compare(MariaDb())


if __name__ == "__main__":
    main(minio, webdav, redis, postgres, mariadb)
