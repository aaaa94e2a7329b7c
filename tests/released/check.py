"""Gives a build what a release has recorded: check.py PROGRAM FOLDER

FOLDER is a folder in a snapshot, such as tests/released/0.11.0/rules. The function with its name checks it.
"""

import difflib
import doctest
import itertools
import json
import re
import sys
import time
from pathlib import Path

import manual as manuals
from stage import (
    Gate,
    LockedAccount,
    Stage,
    copy_folder,
    crashed_with_sessions,
    read_keys,
    renamed,
)


def manual(stage, folder):
    results = doctest.testmod(manuals)
    assert results.attempted and not results.failed
    manuals.check(stage, folder)


def rules(stage, gates):
    """The resources have the mark 34 under their first names. In the state `renaming`, the rules have had `new/` before them."""
    stage.start("http", "etcd", "redis", "postgres", "mariadb")
    # The store, the start of the names in this gate's file, and the store of the release that the gate must leave.
    cases = [
        ("etcd-served.keys", "", "etcd-served"),
        ("etcd-served.keys", "new/", "etcd-renaming"),
        ("etcd-renaming.keys", "new/", "etcd-renaming"),
        ("folder-renaming", "new/", "etcd-renaming"),
        ("folder-renaming.jsonl", "new/", "etcd-renaming"),
        ("folder-renaming", "third/", None),
    ]
    folders = sorted(gates.iterdir())
    assert folders
    for number, (folder, (source, start, expected)) in enumerate(itertools.product(folders, cases)):
        print(f"{folder.name}/{source}, with the names {start}…", flush=True)
        recorded = json.loads((folder / "gate.json").read_text())
        gate = gate_on(stage, f"case-{number}", folder / source, renamed(recorded["config"], start)).start()
        if expected:
            assert_saves_the_same(gate, folder / expected)
        # The stale token comes first, so only the recorded marks can refuse it.
        gate.assert_requests(recorded, 33, passes=False)
        gate.assert_requests(recorded, 34, passes=True)
        marks = gate.command("fences", "list", "--all")
        assert f"{start}order/7" in marks, marks
        assert ("--forget-old-names" in gate.log()) == bool(start) and " ERROR " not in gate.log(), gate.log()
        assert gate.stop() == 0, gate.log()


def gate_on(stage, name, source, config):
    store = {"path": name}
    if source.suffix == ".keys":
        store = stage.etcd_store(f"/{name}/", active="all")
        stage.put_etcd_keys({key.replace(f"{source.parent.name}/{source.stem}", name, 1): value for key, value in read_keys(source).items()})
    elif not source.suffix:
        copy_folder(source, stage.folder / name)
    gate = Gate(stage, name, {**config, "store": store})
    if source.suffix == ".jsonl":
        gate.command("store", "import", source)
    return gate


def assert_saves_the_same(gate, released):
    """Gates of both versions compare these texts and their digests. Any difference counts as other rules."""
    prefix = gate.config["store"].get("prefix")
    if prefix:
        [names] = gate.stage.etcd_keys(f"{prefix}memo:names").values()
        assert_same("the declaration", declaration(gate.about()), declaration(released.with_suffix(".about").read_text()))
    else:
        names = (gate.stage.folder / gate.name / "memo-names").read_text()
    [saved] = [value for key, value in read_keys(released.with_suffix(".keys")).items() if key.endswith("/memo:names")]
    assert_same("the saved rules", entries(names), entries(saved))


def entries(names):
    return sorted(json.loads(names)["entries"], key=lambda entry: (entry["listener"], entry["in_effect"]))


def declaration(about):
    about = json.loads(about)
    # The gate sorts these by their ports.
    about["reaches"].sort(key=lambda reach: reach["patterns"])
    return about | {"rules": json.loads(about["rules"])}


def assert_same(what, present, released):
    """Only the ports may differ."""
    texts = [re.sub(r'("port": |127\.0\.0\.1:)\d+', r"\1PORT", json.dumps(one, indent=1)) for one in (released, present)]
    changes = difflib.unified_diff(*(text.splitlines() for text in texts), "released", "this build", lineterm="", n=8)
    assert texts[0] == texts[1], f"a change of {what}:\n" + "\n".join(changes)


def locks(stage, folder):
    for server in ["postgres", "mariadb", "redis"]:
        print(server, flush=True)
        stage.start(server)
        recorded = json.loads((folder / f"{server}.json").read_text())
        stage.send(server, (folder / f"{server}.dump").read_text())
        if server == "redis":
            kinds, end = [[]], "DEL nightly"
        else:
            stage.send(server, f"UPDATE fencegate_leases SET expires = expires + {time.time_ns() // 1000 - recorded['at_us']}")
            kinds, end = [["--lease"], []], "UPDATE fencegate_leases SET expires = 0"
        released, present = recorded["status"], status(stage, server)
        assert_includes(present["holder"], released["holder"])
        assert_includes(present["runs"], released["runs"])
        holds = [["hold", "--no-via", "--try", *stage.lock(server), *kind, "--", "printenv", "FENCING_TOKEN"] for kind in kinds]
        for hold in holds:
            assert (done := stage.attempt([stage.program, *hold])).returncode == 75, done
        stage.send(server, end)
        assert_includes(status(stage, server)["runs"]["last_success"], released["runs"]["last_success"])
        token = stage.fencegate(*holds[0]).strip()
        assert int(token) > int(released["holder"]["token"]), token
        assert status(stage, server)["runs"]["last_success"]["token"] == token


def sessions(stage, folder):
    """The servers of the recorded sessions are gone. So this build records the same sessions, and the records are compared.

    The tests of proof show that a gate reads what it has recorded.
    """
    stage.start("etcd", "redis", "postgres", "mariadb")
    released, primaries = read_keys(folder / "crashed.keys"), "/crashed/memo:primaries"
    stage.put_etcd_keys({primaries: released[primaries]})
    crashed_with_sessions(stage, json.loads((folder / "gate.json").read_text()))
    present = stage.etcd_keys("/crashed/")
    assert len(session_forms(released)) >= 4
    for own, recorded in zip(session_forms(present), session_forms(released), strict=True):
        assert_includes(own, recorded)
    # The new entry has other hosts, and takes over the timelines.
    [earlier], [*_, newest] = (json.loads(keys[primaries])["entries"] for keys in (released, present))
    assert earlier["timelines"].items() < newest["timelines"].items(), newest


def session_forms(keys):
    """The records of the sessions, with `#` for each number that differs from run to run."""
    records = [json.loads(value) for key, value in sorted(keys.items()) if "/session:" in key]
    texts = [json.dumps(record | {"identity": json.loads(record["identity"])}) for record in records]
    return [json.loads(re.sub(r'(?<="id": )\d+|(?<=", )\d+', '"#"', re.sub(r'(?<=[:"-])[0-9a-f]{4,}(?=[,"-])', "#", text))) for text in texts]


def lock_down(stage, folder):
    stage.start("mariadb")
    account = LockedAccount(stage)
    stage.send("mariadb", (folder / "mariadb.sql").read_text())
    # With a password, only the sign of format 2 tells the locked account from one of the user's own.
    stage.send("mariadb", "ALTER USER worker IDENTIFIED BY 'another-password'")
    hosts = "SELECT host, x509_subject, authentication_string FROM mysql.user WHERE user = 'worker' ORDER BY host"
    assert "fencegate-locked" in stage.send("mariadb", hosts)
    stage.send("mariadb", account.step())
    stage.send("mariadb", account.step("--undo"))
    assert stage.send("mariadb", hosts) == "%"


def status(stage, server):
    return json.loads(stage.fencegate("status", *stage.lock(server), "--json"))["locks"][0]


def assert_includes(present, released):
    """A later build may add members."""
    if not isinstance(released, dict):
        assert present == released, (present, released)
        return
    for name, value in released.items():
        assert_includes(present[name], value)


if __name__ == "__main__":
    with Stage(sys.argv[1]) as opened:
        given = Path(sys.argv[2]).resolve()
        {check.__name__: check for check in [manual, rules, locks, sessions, lock_down]}[given.name](opened, given)
