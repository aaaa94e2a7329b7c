"""One way to reach the bucket: its own MinIO, its gate, and the holder of the table `raw`. It runs the tools' steps."""

import json
import re
import shutil
import subprocess
from dataclasses import dataclass, field

import jobs
import s3
import servers
from programs import find


@dataclass
class Outcome:
    """What a step has done. `result` and `content` must be the same in each way."""

    result: object = None
    content: object = None
    faults: list = field(default_factory=list)
    # For `stale` and `foreign`: the seconds until the job failed, and what was wrong.
    intruders: dict = field(default_factory=dict)


class Lake:
    def __init__(self, stack, folder, way, options):
        folder.mkdir()
        self.folder, self.way, self.options = folder, way, options
        self.store = servers.minio(stack, folder)
        self.bucket = s3.Bucket(self.store, s3.KEYS)
        self.bucket.send("PUT")
        self.bucket.send("PUT", "raw/rows.csv", jobs.ROWS)
        self.bucket.send("PUT", "raw/big", jobs.BIG, fields={"x-amz-meta-mtime": "1700000000"})
        self.etcd = self.gate = None
        if way == "locked":
            self.etcd = servers.etcd(stack, folder)
            self.gate = servers.locked_gate(stack, folder, options.program, self.store)
        elif way != "direct":
            self.etcd = servers.etcd(stack, folder)
            clients = servers.clients(folder, s3.WRONG_KEYS) if way in ("checked", "caught") else {}
            self.gate = servers.gate(stack, folder, options.program, self.store, way != "fenced", clients)
        command = self.holding(["raw"]) + jobs.script("neighbour.py")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.neighbour = servers.start(stack, command, env=self.environment(folder), **pipes)
        assert (answer := self.ask_neighbour("raw")) == "ok", answer

    def check_general_variable(self):
        """`--via` also works with the variable that names the address of all services of AWS."""
        hold = [word.replace("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL") for word in self.holding(["general"], "--strict")]
        variables = self.environment(self.folder)
        del variables["AWS_ENDPOINT_URL_S3"]
        ending = jobs.run([*hold, find("aws"), "s3", "cp", "fence.yaml", "s3://lake/general/"], self.folder, variables)
        assert ending.code == 0 and self.bucket.objects("general/"), f"--via AWS_ENDPOINT_URL has failed: {ending}"
        self.bucket.send("DELETE", "general/fence.yaml")

    def run(self, tool):
        """Yields the name and the outcome of each step."""
        folder = self.folder / tool.name
        jobs.make_files(folder)
        if tool.prepares:
            direct = jobs.environment(folder, self.store, s3.KEYS)
            ending = jobs.run(jobs.script("job.py", tool.name, "prepare"), folder, direct)
            assert ending.code == 0, f"{tool.name} could not prepare its files: {ending}"
        intruders = self.intruders(tool, folder) if self.way in self.options.intruded_ways else {}
        for step in tool.steps:
            job, outcome = jobs.script("job.py", tool.name, step["name"]), Outcome()
            # The intruders come first, because then the step would succeed with the right lock.
            for kind, (hold, reason) in intruders.items() if step["writes"] else ():
                outcome.intruders[kind] = self.intrude(hold + job, folder, reason)
            self.work(tool, self.holding(tool.tables, "--strict", "--exact") + job, folder, outcome)
            yield step["name"], outcome
        shutil.rmtree(folder)

    def work(self, tool, command, folder, outcome):
        own = tuple(f"{table}/" for table in tool.tables)
        before = self.bucket.objects()
        ending = jobs.run(command, folder, self.environment(folder))
        after = self.bucket.objects()
        if ending.code == 0:
            outcome.result = json.loads(ending.output.splitlines()[-1])
        else:
            outcome.faults.append(f"the step has failed: {ending}")
        outcome.content = self.content(tool, [key for key in after if key.startswith(own)])
        if others := [key for key in changed(before, after) if not key.startswith(own)]:
            outcome.faults.append(f"the step has changed other tables: {others}")
        if (answer := self.ask_neighbour(tool.tables[0])) != "ok":
            outcome.faults.append(f"the holder of `raw` can't go on: {answer}")

    def content(self, tool, keys):
        if tool.random is None:
            objects = {key: self.bucket.describe(key) for key in keys}
        else:
            names = [re.sub(tool.random, "*", key) for key in keys]
            objects = {name: names.count(name) for name in names}
        return objects | {"open uploads": self.bucket.open_uploads()}

    def intruders(self, tool, folder):
        """For each kind of job that must fail: how it is started, and the gate's reason."""
        # This job believes that it still has its locks, as a holder does after a long pause.
        stale = []
        for table in tool.tables:
            old_token = self.claim(table, folder)
            self.claim(table, folder)
            stale += ["--lock", f"exec:echo {old_token}", "--lock-name", f"tables/{table}"]
        foreign = self.holding(tool.tables[1:] or ["other"])
        return {"stale": (self.hold(*stale), "stale-token"), "foreign": (foreign, "wrong-lock")}

    def claim(self, table, folder):
        """A new holder comes and goes. Returns its token."""
        hold = self.holding([table], "--claim", f"{self.gate}/{s3.BUCKET}/{table}/any")
        ending = jobs.run([*hold, "printenv", "FENCING_TOKEN"], folder, self.environment(folder))
        assert ending.code == 0, f"the claim of {table} has failed: {ending}"
        return ending.output.strip()

    def intrude(self, command, folder, reason):
        before, uploads = self.bucket.objects(), self.bucket.open_uploads()
        ending = jobs.run(command, folder, self.environment(folder), self.options.refusal_seconds)
        faults = []
        if ending.code is None:
            faults.append(f"the job has not ended in time: {ending}")
        elif ending.code == 0:
            faults.append(f"the job has succeeded: {ending}")
        elif reason not in ending.errors:
            faults.append(f"the job has failed, but not for {reason}: {ending}")
        if keys := changed(before, self.bucket.objects()):
            faults.append(f"the job has changed {keys}")
        if self.bucket.open_uploads() != uploads:
            faults.append("the job has begun or ended an upload")
        return ending.seconds, faults

    def ask_neighbour(self, table):
        print(table, file=self.neighbour.stdin, flush=True)
        return self.neighbour.stdout.readline().strip()

    def holding(self, tables, *more):
        """The words before a job's command."""
        locks = [word for table in tables for word in ("--lock", f"{self.etcd}/tables/{table}")]
        return self.hold(*locks, *more) if self.gate else []

    def hold(self, *options):
        way = f"--catch={self.store.removeprefix('http://')}" if self.way == "caught" else "--via=AWS_ENDPOINT_URL_S3"
        direct = ["--direct=none"] if self.way == "caught" else []
        # With the default ttl, a busy machine could cost a job its lock.
        return [self.options.program, "hold", *options, *direct, "--ttl", "60s", f"{way}={self.gate}", "--"]

    def environment(self, folder):
        if self.way == "keys":
            return jobs.environment(folder, self.gate, s3.WRONG_KEYS) | {"LAKE_GATE_HAS_KEYS": "1"}
        if self.way == "locked":
            return jobs.environment(folder, self.store, servers.KEYS_OF_JOB)
        if self.way in ("checked", "caught"):
            return jobs.environment(folder, self.store, s3.WRONG_KEYS)
        return jobs.environment(folder, self.gate or self.store, s3.KEYS)


def changed(before, after):
    return sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))
