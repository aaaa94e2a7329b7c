"""Records what a release stores, and what its manual shows: record.py PROGRAM COMMIT

PROGRAM is the build of the release, and COMMIT is its commit. The snapshot is the folder with the
name of its version. `check.py` and `tests/stores/released/` give it to later builds.
"""

import json
import resource
import shutil
import signal
import sys
import time
from pathlib import Path

import manual
import rules
from stage import (
    Gate,
    LockedAccount,
    Stage,
    ask,
    crashed_with_sessions,
    renamed,
    until,
    write_keys,
)

MARKS = {"integer/a": "43", "integer/largest": str(2**64 - 1), "hex/a": "2b", "pair/%C3%BC": "7.3"}
ENDS = {"clean": signal.SIGTERM, "crashed": signal.SIGKILL}
# In microseconds, this is the year 2255. Only the stored counter can make the next token higher.
AHEAD_OF_THE_CLOCK = 9 * 10**15


def main(program, commit):
    with Stage(program) as stage:
        snapshot = Path(__file__).resolve().with_name(stage.fencegate("--version").split()[1])
        snapshot.mkdir()
        stage.start("http", "etcd", "redis", "postgres", "mariadb")
        for part in [folders, etcds, saved_rules, logs, guards, locks, sessions, lock_down]:
            part(stage, snapshot)
        manual.record(stage, commit, snapshot)


def folders(stage, snapshot):
    for name, end in ENDS.items():
        gate = used_gate(stage, f"folder-{name}", {"path": name})
        gate.stop(end)
        save(gate, snapshot)
    gate = used_gate(stage, "folder-full-disk", {"path": "full-disk"})
    gate.stop()
    gate.start(preexec_fn=fill_the_disk).stop(signal.SIGKILL)
    save(gate, snapshot)
    with_floor_and_id(used_gate(stage, "folder-floor", {"path": "floor"}), snapshot)


def etcds(stage, snapshot):
    for start, active in [("", "one"), ("all-", "all")]:
        for name, end in ENDS.items():
            # The next gate waits for the lease of one that has crashed.
            store = stage.etcd_store(f"/released/{start}{name}/", active=active, owner_ttl="10s")
            gate = used_gate(stage, f"etcd-{start}{name}", store)
            gate.stop(end)
            save(gate, snapshot)
        store = stage.etcd_store(f"/released/{start}floor/", active=active)
        with_floor_and_id(used_gate(stage, f"etcd-{start}floor", store), snapshot)


def used_gate(stage, name, store):
    """A running gate with a mark of each format, and a reset."""
    kinds = ["integer", "hex", "pair"]
    fences = [rules.rule(f"/{kind}/{{key}}", f"{kind}/{{key}}", {**rules.HEADER, "format": kind}) for kind in kinds]
    fences.append(rules.rule("/brief/{key}", "brief/{key}", forget_after="1s"))
    gate = Gate(stage, name, {"store": store, "listeners": [rules.listener("http", "http", "HTTP", fences)]}).start()
    assert gate.put("/integer/a", 99).status == 200
    gate.command("fences", "reset", "integer/a", "40", "--reason", "a typo", "--yes")
    for path, token in MARKS.items():
        fields = {"Fencing-Token": token, "Fencing-Holder": "the-job"}
        assert ask(gate.ports["http"], "PUT", f"/{path}", fields).status == 200
    return gate


def with_floor_and_id(gate, snapshot):
    """An export without the id has an earlier format, so both are saved."""
    assert gate.put("/brief/forgotten", 50).status == 200
    until("a floor", lambda: "brief/*" in gate.command("fences", "floors"))
    gate.stop()
    (snapshot / f"{gate.name}-without-id.jsonl").write_text(gate.command("store", "export"))
    gate.command("store", "identify")
    save(gate, snapshot)


def fill_the_disk():
    """No write beyond the first page of a file succeeds."""
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))


def save(gate, snapshot, with_export=True):
    store = gate.config["store"]
    if "prefix" in store:
        write_keys(snapshot / f"{gate.name}.keys", gate.stage.etcd_keys(store["prefix"]))
    else:
        for file in (gate.stage.folder / store["path"]).iterdir():
            shutil.copyfile(file, snapshot / f"{gate.name}.{file.name}")
    if with_export:
        (snapshot / f"{gate.name}.jsonl").write_text(gate.command("store", "export"))


def saved_rules(stage, snapshot):
    """Stores on which the rules have served, and on which a rename of all their resources is under way."""
    for kind, recorded in rules.GATES.items():
        (folder := snapshot / "rules" / kind).mkdir(parents=True)
        write_json(folder / "gate.json", recorded)
        for name in ["etcd-served", "etcd-renaming", "folder-renaming"]:
            is_etcd = name.startswith("etcd")
            store = stage.etcd_store(f"/{kind}/{name}/", active="all") if is_etcd else {"path": kind}
            gate = Gate(stage, name, {**recorded["config"], "store": store}).start()
            gate.assert_requests(recorded, 34, passes=True)
            if name.endswith("renaming"):
                gate.write(renamed(gate.config, "new/"))
                gate.command("reload")
                # After a reload, a gate declares more than after a start.
                assert gate.stop() == 0, gate.log()
                gate.start()
            if is_etcd:
                (folder / f"{name}.about").write_text(gate.about() + "\n")
            assert gate.stop() == 0, gate.log()
            save(gate, folder, with_export=not is_etcd)


def logs(stage, snapshot):
    for name in ["text", "json"]:
        gate = Gate(stage, name, {**rules.CONFIG, "store": {"path": name}, "log": {"format": name}}).start()
        gate.assert_requests(rules.GATES["named-by-rules"], 34, passes=True)
        gate.assert_requests(rules.GATES["named-by-rules"], 33, passes=False)
        gate.command("fences", "reset", "order/7", "30", "--reason", "a typo", "--yes")
        assert gate.put("/orders/8/lost", 1).status == 502
        until("the log's line", lambda gate=gate: "answer" in gate.log().partition("a typo")[2])
        gate.stop(signal.SIGKILL)
        (snapshot / f"{name}.log").write_text(gate.log().replace(str(stage.folder), "/srv/gate"))


def guards(stage, snapshot):
    (folder := snapshot / "guard").mkdir()
    for product in ["postgres", "mysql", "mariadb"]:
        for end, flags in [("", []), ("-inserts", ["--inserts"])]:
            (folder / f"{product}{end}.sql").write_text(stage.fencegate("guard", product, "t", "order/{id}", *flags))


def locks(stage, snapshot):
    """Each server after a run that has succeeded and one that has failed, while a third one has the lock."""
    (folder := snapshot / "locks").mkdir()
    for server in ["postgres", "mariadb", "redis"]:
        hold = ["hold", "--no-via", *stage.lock(server), "--ttl", "10m", *["--lease"] * (server != "redis"), "--"]
        stage.fencegate(*hold, "true")
        counter = "SET {nightly}:fencing-token " if server == "redis" else "UPDATE fencegate_locks SET epoch = "
        stage.send(server, f"{counter}{AHEAD_OF_THE_CLOCK}")
        stage.fencegate(*hold, "true")
        assert stage.attempt([stage.program, *hold, "sh", "-c", "exit 3"]).returncode == 3
        stage.spawn([stage.program, *hold, "sh", "-c", f"touch {server}.runs; cat"], "hold.log")
        until("the job", (stage.folder / f"{server}.runs").exists)
        [status] = json.loads(stage.fencegate("status", *stage.lock(server), "--json"))["locks"]
        del status["runs"]["seconds_since_success"]
        write_json(folder / f"{server}.json", {"at_us": time.time_ns() // 1000, "status": status})
        (folder / f"{server}.dump").write_text(dump(stage, server))


def dump(stage, server):
    """The input for the server's client that restores the lock."""
    port = stage.ports[server.upper()]
    if server == "redis":
        keys = sorted(stage.send(server, "KEYS *nightly*").split())
        return "".join(f"SET {key} {json.dumps(stage.send(server, f'GET {key}'))}{' PX 600000' * (key == 'nightly')}\n" for key in keys)
    command = {
        "postgres": f"pg_dump -p {port} -U job --no-owner --column-inserts app",
        "mariadb": f"mariadb-dump --no-defaults -h 127.0.0.1 -P {port} -u job --compact --hex-blob app",
    }[server]
    lines = stage.output(command.split()).splitlines()
    return "".join(f"{line}\n" for line in lines if line and not line.startswith(("--", "/*", "\\", "SET ", "SELECT ")))


def sessions(stage, snapshot):
    """The keys of a gate that has crashed while holders had sessions."""
    (folder := snapshot / "sessions").mkdir()
    write_json(folder / "gate.json", rules.SESSIONS)
    save(crashed_with_sessions(stage, rules.SESSIONS), folder, with_export=False)


def lock_down(stage, snapshot):
    (folder := snapshot / "lock_down").mkdir()
    (folder / "mariadb.sql").write_text(LockedAccount(stage).step())


def write_json(file, value):
    file.write_text(json.dumps(value, indent=1) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
