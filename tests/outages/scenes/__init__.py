"""The scenes, in the order of the table. A scene's function plays one side on the stage that it gets."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from . import burst, busy, pools, restarts, workers


class Scene(NamedTuple):
    event: str
    play: Callable


RESTARTS = [("two-gates", "Two gates restart in turn", 2), ("one-gate", "The only gate restarts", 1)]
# Each job has its own scene. Otherwise a stop that waits for one job would save the others too.
LONG_JOBS = [
    ("psql", "a job", restarts.under_psql),
    ("dump", "a holder's dump", restarts.under_dump),
    ("backup", "a backup", restarts.under_backup),
]
BUSY_JOBS = [
    ("redis", "a busy job of Redis", busy.under_redis_job),
    ("sessions", "sessions that overlap", busy.under_sessions),
    ("uploads", "uploads that overlap", busy.under_uploads),
]
SCENES = {
    "workers-redis-restarts": Scene(f"Redis restarts, and is down for {workers.DOWN_SECONDS} s", workers.redis_restarts),
    "workers-gate-restarts": Scene("The only gate restarts; HAProxy reloads", workers.gate_restarts),
    "workers-in-jobs": Scene("The only gate restarts inside the workers' jobs; HAProxy reloads", workers.gate_restarts_in_jobs),
    "mysql-down": Scene(f"MariaDB is down for {pools.MYSQL_DOWN_SECONDS} s", pools.mysql_is_down),
    **{
        f"{job}-{front}": Scene(f"{event} under {work}; HAProxy reloads", partial(play, gates=gates))
        for front, event, gates in RESTARTS
        for job, work, play in LONG_JOBS
    },
    **{f"busy-{job}": Scene(f"The only gate restarts under {work}; HAProxy reloads", play) for job, work, play in BUSY_JOBS},
    "between-connections": Scene("The only gate restarts between two connections; HAProxy reloads", restarts.between_connections),
    "etcd-away": Scene(f"etcd is away for {pools.AWAY_SECONDS} s", pools.etcd_is_away),
    "etcd-lost-by-one": Scene(f"One of two gates loses etcd for {pools.LOST_SECONDS} s", pools.one_gate_loses_etcd),
    "etcd-hangs": Scene(f"etcd hangs for {pools.HANG_SECONDS} s", pools.etcd_hangs),
    "etcd-election": Scene("The leader of etcd is killed", pools.etcd_elects),
    "burst": Scene(f"{burst.READERS} readers come at once", burst.readers_come),
}
