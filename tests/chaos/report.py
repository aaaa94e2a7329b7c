"""What a run prints, and the logs that it keeps."""

import shutil
import tempfile
from collections import Counter
from pathlib import Path
from statistics import median

import episodes
from checker import Finding, Kind
from faults import CHANGED
from journal import Journal
from options import OLD_VERSION
from records import Calm, Habit, Order, Outcome, Request, Work, family_of
from setting import LOGS, RECOVERY_BOUND
from world import World

# For each kind of finding. The kept logs have all.
SHOWN_MAX = 5
EXCUSED = (Kind.SLOW_STORE, Kind.SLOW_MACHINE, Kind.PAUSED_MACHINE)


def violations(findings: list[Finding]) -> list[Finding]:
    return [finding for finding in findings if finding.kind not in EXCUSED]


def summary(world: World, journal: Journal, calms: list[Calm], findings: list[Finding]) -> str:
    lines = [*_writes(world, journal), "", *_pauses(world, journal), "", *_recoveries(calms), ""]
    lines += [*_answers(world, answers_tested(world, journal, calms)), ""]
    lines += [f"{count:7}  {what}" for what, count, _ in coverage(world, journal)]
    lines += ["", f"faults: {world.faults.total()}"]
    lines += [f"{count:7}  {kind}" for kind, count in sorted(world.faults.items())]
    lines += ["", f"violations: {len(violations(findings))}"]
    for kind in Kind:
        texts = [finding.text for finding in findings if finding.kind is kind]
        if texts:
            lines.append(f"{len(texts):7}  {kind.value}{' (no violation)' if kind in EXCUSED else ''}")
            lines += [f"         {text}" for text in texts[:SHOWN_MAX]]
    return "\n".join(lines)


def coverage(world: World, journal: Journal) -> list[tuple[str, int, bool]]:
    """What the run has tested, how often, and whether a long run with these options must have it."""
    writes = _fenced_writes(journal)
    done = [write for write in writes if write.outcome is Outcome.DONE]
    short = [write.resources[0] for write in done if family_of(write.resources[0])]
    resets = Counter(reset.is_floor for reset in journal.resets if reset.is_acknowledged)
    gates = {gate.name: gate for gate in world.gates}
    starts = [gates[write.gate].start_before(write.sent) for write in done]
    old = sum(start.program == world.old for start in starts)
    forgets = any(store.families for store in world.stores)
    given_up = sum(not race.resets[0].is_acknowledged for race in journal.reset_races)
    has_races = bool(episodes.RESET_TWICE.stores_among(world.stores))
    # With one active gate, the old one may stand by all the time, and most resets go to standbys.
    all_serve = world.active == "all"
    return [
        ("short-lived resources", len(set(short)), forgets),
        ("acknowledged writes to them", len(short), forgets),
        ("forgotten marks, at least", sum(journal.forgotten.values()), forgets),
        ("writes refused by a floor", sum("the floor of" in write.detail for write in writes), forgets),
        ("resets of a mark", resets[False], forgets),
        ("resets of a floor", resets[True], all_serve and any(store.lowered for store in world.stores)),
        ("resets that were not acknowledged", len(journal.resets) - resets.total(), False),
        ("resets that were given up before another gate's", given_up, has_races),
        ("reloads of the three gates with a changed file", world.faults[CHANGED], True),
        ("logins of gates at etcd", sum(member.logins() for member in world.etcd.members), world.etcd.has_logins),
        (f"acknowledged writes through a gate of {OLD_VERSION}", old, all_serve and bool(world.old)),
        ("the same through this build", len(starts) - old, all_serve),
        *(row for store in world.stores if store.batched for row in _batches(writes, store.batched, all_serve)),
        *(row for store in world.stores if store.has_pipelines for row in _pipelines(journal, store.name)),
    ]


def answers_tested(world: World, journal: Journal, calms: list[Calm]) -> dict[str, dict[str, int]]:
    """For each kind of work that each run must have, its count at each store that can have it."""
    done = [request for request in journal.requests.values() if request.outcome is Outcome.DONE]
    jobs = [job for job in journal.jobs if job.writes]
    careless = [job for job in jobs if job.habit is Habit.IGNORES]
    kinds = {
        "acknowledged writes without a lock": [write for write in done if write.work is Work.UNLOCKED],
        "acknowledged writes under mode: observe": [write for write in done if write.work is Work.OBSERVED],
        "jobs under --strict": [job for job in jobs if not job.is_exact],
        "jobs under --strict --exact": [job for job in jobs if job.is_exact],
        "jobs that have ignored an error": [job for job in careless if not job.is_acknowledged],
        "jobs with 0 in a calm period": [job for calm in calms for job in calm.jobs if job.code == 0],
    }
    names = [store.name for store in world.stores]
    counts = {kind: {name: sum(one.store == name for one in found) for name in names} for kind, found in kinds.items()}
    for episode in episodes.KINDS:
        if stores := episode.stores_among(world.stores):
            counts[f"episodes: {episode.name}"] = {store.name: journal.episodes[episode.name, store.name] for store in stores}
    return counts


def note(journal: Journal, orders: dict[str, Order], findings: list[Finding]) -> None:
    """Adds the history to the logs."""
    with (LOGS / "requests.log").open("w") as file:
        for request in journal.requests.values():
            print(f"{request.sent:.3f} {request.ended:.3f}", *request.resources, request, request.detail, file=file)
    with (LOGS / "orders.log").open("w") as file:
        for store, order in orders.items():
            for resource, effects in order.writes.items():
                for effect in effects:
                    print(f"{effect.at:.3f}", store, resource, journal.requests.get(effect.id, effect.id), file=file)
    with (LOGS / "jobs.log").open("w") as file:
        for job in journal.jobs:
            print(f"{job.began:.3f} {job.ended:.3f} {job}", file=file)
            print(*(f"{write} {write.detail}" for write in job.writes), job.printed, sep="\n", file=file)
    (LOGS / "pipelines.log").write_text("".join(f"{pipeline}\n" for pipeline in journal.pipelines))
    (LOGS / "batches.log").write_text("".join(f"{batch}\n" for batch in journal.batches))
    (LOGS / "resets.log").write_text("".join(f"{reset}\n" for reset in (*journal.resets, *journal.reset_races)))
    (LOGS / "findings.log").write_text("".join(f"{finding.kind.value}: {finding.text}\n" for finding in findings))


def keep_logs(folder: Path, seed: int) -> None:
    """Copies the logs out of the sandbox."""
    folder.mkdir(parents=True, exist_ok=True)
    kept = tempfile.mkdtemp(prefix=f"seed-{seed}-", dir=folder)
    shutil.copytree(LOGS, kept, dirs_exist_ok=True)
    print(f"logs: {kept}")


def _fenced_writes(journal: Journal) -> list[Request]:
    return [request for request in journal.requests.values() if request.is_write and request.work is Work.FENCED]


def _batches(writes: list[Request], orders: tuple[str, ...], is_needed: bool) -> list[tuple[str, int, bool]]:
    outcomes = Counter(write.outcome for write in writes if len(write.resources) > 1 and write.resources[0] in orders)
    return [(f"batches with their ids in the body, {own.value}", outcomes[own], is_needed) for own in (Outcome.DONE, Outcome.STALE)]


def _pipelines(journal: Journal, store: str) -> list[tuple[str, int, bool]]:
    sent = [pipeline for pipeline in journal.pipelines if pipeline.store == store]
    unread = [pipeline for pipeline in sent if pipeline.is_unread]
    rows = [
        (f"pipelines to {store}", len(sent), True),
        (f"writes in pipelines to {store}", sum(len(pipeline.writes) for pipeline in sent), True),
        (f"pipelines to {store} that were acknowledged as a whole", sum(one.is_acknowledged for one in sent), False),
        (f"pipelines to {store} that a take-over has hit in the middle", sum(one.was_hit for one in sent), True),
    ]
    if unread:
        rows.append((f"pipelines to {store} with large unread replies", len(unread), False))
        rows.append(("the same, hit in the middle", sum(one.was_hit for one in unread), False))
    return rows


def _answers(world: World, counts: dict[str, dict[str, int]]) -> list[str]:
    names = [store.name for store in world.stores]
    head, *lines = _table(["answers", *names], [["", *(str(own.get(name, "-")) for name in names)] for own in counts.values()])
    return [head, *(f"{line}   {kind}" for line, kind in zip(lines, counts))]


def _writes(world: World, journal: Journal) -> list[str]:
    counts = Counter((request.store, request.outcome) for request in _fenced_writes(journal))
    rows = [[store.name, *(str(counts[store.name, outcome]) for outcome in Outcome)] for store in world.stores]
    return _table(["writes", *(outcome.value for outcome in Outcome)], rows)


def _pauses(world: World, journal: Journal) -> list[str]:
    rows = []
    for store in world.stores:
        waits = [wait for resource in (*store.busy, store.rare) for wait in journal.locks[resource].waits]
        times = [journal.locks[store.steady].longest_gap, max(waits, default=0), median(waits or [0])]
        rows.append([store.name, *(f"{seconds:.2f} s" for seconds in times), str(len(waits))])
    return _table(["pauses", "present holder, longest", "new holder, longest", "median", "new holders"], rows)


def _recoveries(calms: list[Calm]) -> list[str]:
    rows = [
        [str(number), str(len(calm.recoveries)), str(len(calm.hiccups)), f"{calm.longest().seconds:.2f} s"]
        for number, calm in enumerate(calms, 1)
    ]
    head, *lines = _table(["calm", "resources", "slow answers of servers", "longest recovery"], rows)
    lines = [f"{line}   {calm.longest().resource}, after {calm.last_fault}" for line, calm in zip(lines, calms)]
    longest = max((calm.longest().seconds for calm in calms), default=0)
    return [head, *lines, f"longest recovery: {longest:.2f} s. The bound is {RECOVERY_BOUND} s"]


def _table(head: list[str], rows: list[list[str]]) -> list[str]:
    widths = [max(len(title), 7) + 3 for title in head[1:]]
    return [f"{first:9}" + "".join(map(str.rjust, cells, widths)) for first, *cells in (head, *rows)]
