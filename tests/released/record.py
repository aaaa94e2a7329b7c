"""Makes the snapshot of a release from its program: record.py PROGRAM tests/released/VERSION

It writes the facts of the tour, the tour's log in both formats, and stores with the program's export of each.
rust_types.py, java_items.py and python_items.py add the public items, each with --record.
"""

import resource
import shutil
import signal
import sys
from pathlib import Path

import configs
from stage import Gate, Stage, ask, etcd_keys
from tour import Tour, all_facts

PREFIX = "/released/"
MARKS = {"integer/a": "43", "integer/largest": str(2**64 - 1), "hex/a": "2b", "pair/%C3%BC": "7.3"}


def used_gate(stage, name, store):
    """A running gate with a mark of each format, and a reset."""
    rules = [configs.http_rule(kind, {**configs.HEADER, "format": kind}) for kind in ["integer", "hex", "pair"]]
    listener = configs.listener("http", "http", stage.backend(), rules)
    gate = Gate(stage, name, {"store": store, "listeners": [listener]}).start()
    assert gate.put("/integer/a", 99).status == 200
    reset = {"resource": "integer/a", "token": "40", "reason": "a typo"}
    assert ask(gate.admin, "POST", "/api/v1/fences/reset", body=reset).status == 200
    for path, token in MARKS.items():
        assert gate.put(f"/{path}", token).status == 200
    return gate


def export(gate, snapshot):
    done = gate.stage.run("store", "export", "-c", gate.file)
    assert done.returncode == 0, done.stderr
    (snapshot / f"{gate.name}.jsonl").write_text(done.stdout)


def fill_the_disk():
    """No write beyond the first page of a file succeeds."""
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))


def folders(stage, snapshot):
    for name, end in [("clean", signal.SIGTERM), ("crashed", signal.SIGKILL), ("full-disk", signal.SIGTERM)]:
        gate = used_gate(stage, f"folder-{name}", {"path": name})
        gate.stop(end)
        if name == "full-disk":
            # Only a start on a full disk writes format 2. The first release doesn't start there.
            try:
                gate.start(preexec_fn=fill_the_disk).stop(signal.SIGKILL)
            except AssertionError:
                if gate.process.poll() is None:
                    raise
                print("left out: this program doesn't start on a full disk")
                continue
        shutil.copyfile(stage.folder / name / "marks", snapshot / f"{gate.name}.marks")
        export(gate, snapshot)


def etcds(stage, snapshot):
    port = stage.etcd()
    for name, end in [("clean", signal.SIGTERM), ("crashed", signal.SIGKILL)]:
        prefix = f"{PREFIX}{name}/"
        store = {"kind": "etcd", "endpoints": [f"http://127.0.0.1:{port}"], "prefix": prefix}
        gate = used_gate(stage, f"etcd-{name}", store)
        gate.stop(end)
        cluster, keys = etcd_keys(port, prefix)
        # A gate refuses the keys of another cluster, so the test puts the id of its own etcd here.
        text = "".join(f"{key}\n{value}\n" for key, value in keys).replace(f"{cluster:016x}", "CLUSTER")
        (snapshot / f"{gate.name}.keys").write_text(text)
        export(gate, snapshot)


def main(program, snapshot):
    snapshot.mkdir(exist_ok=True)
    (snapshot / "facts.txt").write_text(all_facts(program))
    for log_format in ["text", "json"]:
        with Stage(program) as stage:
            tour = Tour(stage, log_format)
            tour.with_a_folder()
            (snapshot / f"{log_format}.log").write_text(tour.gate.log())
    with Stage(program) as stage:
        folders(stage, snapshot)
        etcds(stage, snapshot)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
