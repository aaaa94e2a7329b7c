"""What an operator does at the gates' admin addresses: resets, reloads, and reading the number of forgotten marks."""

import asyncio
import json
import re
import time
from contextlib import suppress

from gates import ADMIN_PORT, Gate
from journal import Journal
from network import Host
from process import Failure, call
from records import Reset
from setting import PATIENCE, WRITTEN_OFF

PROGRAMS = ["curl"]
RELOAD = "api/v1/config/reload"
POST = ["-H", "Content-Type: application/json", "-d"]


async def reset_mark(journal: Journal, gate: Host, resource: str, token: int) -> None:
    await _reset(journal, gate, Reset(resource, token, time.time()), "fences", {"resource": resource})


async def reset_floor(journal: Journal, gate: Host, family: str, token: int) -> None:
    with suppress(Failure):
        for floor in json.loads(await _ask(gate, "api/v1/floors", 2))["floors"]:
            if floor["pattern"].startswith(family):
                # Unlike a mark's reset, this waits for no holder. So it is over in time, also without an answer.
                reset = Reset(family, token, time.time(), time.time() + PATIENCE)
                await _reset(journal, gate, reset, "floors", {"pattern": floor["pattern"]})


async def reload(gate: Host) -> None:
    await _ask(gate, RELOAD, WRITTEN_OFF, *POST, "{}")


async def count_forgotten(journal: Journal, gate: Gate) -> None:
    """Runs until it is cancelled. It misses what a process forgets in its last seconds."""
    while True:
        await asyncio.sleep(2)
        process = gate.process
        with suppress(Failure):
            count = re.search(r"\nfencegate_forgotten_marks_total (\d+)", await _ask(gate.host, "metrics", 2))
            if count and process is gate.process:
                journal.forgotten[process] = int(count[1])


async def _reset(journal: Journal, gate: Host, reset: Reset, kind: str, target: dict[str, str]) -> None:
    journal.resets.append(reset)
    body = json.dumps(target | {"token": str(reset.token), "reason": "chaos"})
    try:
        await _ask(gate, f"api/v1/{kind}/reset", WRITTEN_OFF, *POST, body)
        reset.ended, reset.is_acknowledged, reset.detail = time.time(), True, gate.name
    except Failure as failure:
        reset.detail = f"{gate.name}: {str(failure).rpartition('curl: ')[2]}"


async def _ask(gate: Host, path: str, timeout: int, *options: str) -> str:
    return await call(gate.command("curl", "-qfsS", "-m", str(timeout), *options, f"http://127.0.0.1:{ADMIN_PORT}/{path}"))
