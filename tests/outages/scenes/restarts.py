"""Gates restart under a job of PostgreSQL. Behind a gate, a job with a token runs under `hold --strict --exact`."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import fronts
import psycopg
from daemons import start_etcd
from databases import Database, insert
from harness import POSTGRES_PROGRAMS
from jobs import AnsweringJob, Job
from load import ClientError

PSQL = f'{POSTGRES_PROGRAMS}/psql -XqAt -v ON_ERROR_STOP=1 "$URL"'
PSQL_SECONDS, PSQL_STATEMENTS = 12, 4
DUMP = f'exec {POSTGRES_PROGRAMS}/pg_dump --table "bulk*" "$URL"'
DUMP_SECONDS, DUMP_TABLES = 20, 40
BACKUP_SECONDS, BACKUP_TIMEOUT = 26, "40s"
# A table is larger than a pipe, so pg_dump can't run ahead of its reader.
TABLE_ROWS = 200
FENCE = {"resource": "work/{user}", "token": {"startup_option": "fencegate.token"}}
RULES = [
    {"name": "readers", "match": {"database": "shop", "user": "backup"}, "read_only_without_token": True, **FENCE},
    {"name": "writers", "match": {"database": "shop"}, **FENCE},
]


def under_psql(stage, gates):
    shop = Shop(stage, gates)
    job = shop.start_job(AnsweringJob, f"exec {PSQL}")
    client = stage.client(f"psql for {PSQL_SECONDS} s, with idle gaps", partial(send_insert, job), job)
    shop.restart_under(client, PSQL_STATEMENTS, PSQL_SECONDS)
    stage.check_store(shop.database.written())
    waits = [line for gate in stage.gates for line in gate.log.read_text().splitlines() if "the stop waits" in line]
    stage.must(any(f"work/{shop.database.user}" in line for line in waits), "the log doesn't say that the stop waits for the job")


def under_dump(stage, gates):
    shop = Shop(stage, gates)
    shop.fill_tables()
    shop.restart_under_dump(shop.start_job(Job, DUMP), DUMP_SECONDS, "with a token")


def under_backup(stage, gates):
    """This dump needs more than half of `shutdown_timeout`."""
    shop = Shop(stage, gates, BACKUP_TIMEOUT, settle_after="2s")
    shop.fill_tables()
    shop.database.add_user("backup")
    job = Job("job", ["sh", "-c", DUMP], shop.url("backup"))
    shop.restart_under_dump(job, BACKUP_SECONDS, f"without a token, `shutdown_timeout: {BACKUP_TIMEOUT}`")


def between_connections(stage):
    shop = Shop(stage, gates=1)
    # The answer comes when psql has ended, so no connection is open between two attempts.
    job = shop.start_job(AnsweringJob, f'while read -r sql; do answer=$({PSQL} -c "$sql") || exit; echo "$answer"; done')
    client = stage.client("a script with a psql for each statement", partial(send_insert, job), job)
    client.attempt()
    with stage.event(), shop.front.restarting():
        client.start(0.2)
        # The next psql must come before the gate is back.
        time.sleep(1)
    job.finish()
    stage.check_store(shop.database.written())
    stage.must_have_no_errors([client])


class Shop:
    """Each user has its own resource. The stale holder has the job's user."""

    def __init__(self, stage, gates, shutdown_timeout="10m", **upstream):
        self.stage, self.database = stage, Database("postgres")
        [self.etcd] = start_etcd()
        listener = self.database.listener(*RULES, **upstream)
        if gates == 1:
            self.front = fronts.one_gate(stage, [listener], shutdown_timeout=shutdown_timeout)
        else:
            self.front = fronts.two_gates(stage, listener, [[self.etcd.url]] * gates, shutdown_timeout=shutdown_timeout)
        stage.stale_holder(partial(self.write, self.database.user))

    def url(self, user):
        return f"postgresql://{user}:secret@127.0.0.1:{self.front.ports['sql']}/shop"

    def write(self, user, token, write_id):
        with psycopg.connect(self.url(user), options=f"-c fencegate.token={token}") as connection:
            connection.execute(insert(write_id))

    def start_job(self, kind, script):
        return kind("job", ["sh", "-c", script], self.url(self.database.user), self.etcd if self.stage.has_gate else None)

    def fill_tables(self):
        for number in range(1 + DUMP_TABLES):
            self.database.execute(f"CREATE TABLE bulk{number} AS SELECT repeat('x', 1000) FROM generate_series(1, {TABLE_ROWS})")

    def restart_under_dump(self, job, seconds, remark):
        """An attempt reads one table. After the last one, the dump ends by itself."""
        job.may_end = True
        client = self.stage.client(f"`pg_dump` for {seconds} s, {remark}", lambda _: read_table(job), job)
        self.restart_under(client, DUMP_TABLES, seconds)
        self.stage.check_store(self.database.written(), [self.new_holders])

    def restart_under(self, client, steps, seconds):
        self.database.add_user("other")
        with restarting_under(self.stage, self.front, client, lambda key: self.write("other", key, key), seconds) as others:
            self.new_holders = others
            for _ in range(steps):
                time.sleep(seconds / steps)
                client.attempt()


@contextmanager
def restarting_under(stage, front, client, write_as_new_holder, seconds):
    """The block drives the job for so many seconds, and then the job ends. Gives the client of the new holders."""
    client.attempt()
    front.complete()
    new_holders = stage.client("new holders of another lock", write_as_new_holder).start(0.3)
    with stage.event(), ThreadPoolExecutor() as threads:
        restart = threads.submit(front.restart)
        yield new_holders
        has_served_others = new_holders.acknowledged(stage.began + seconds / 2)
        client.program.finish()
        restart.result()
    stage.must_have_no_errors([client])
    stage.must(has_served_others, "no new holder has got in while the stop waited")


def send_insert(job, write_id):
    job.ask(write_id, f"{insert(write_id)} RETURNING 'done', id;")


def read_table(job):
    rows = 0
    while (line := job.process.stdout.readline()) not in (b"\\.\n", b""):
        rows += line.startswith(b"xxx")
    if rows != TABLE_ROWS:
        raise ClientError("incomplete table", f"it has {rows} rows")
