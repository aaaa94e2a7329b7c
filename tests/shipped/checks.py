"""Reports each check in one line, which run.py counts. A failed check ends its scene, because later ones build on it."""

from contextlib import contextmanager

from hosts import attempt
from machine import BOOTED

PASSED = "ok      "


@contextmanager
def check(claim):
    try:
        yield
    except Exception:
        for machine in BOOTED:
            print(f"-- The journal of {machine.name}:\n{attempt(machine, 'journalctl --no-pager --lines 40').stdout}")
        print(f"FAILED  {claim}")
        raise
    print(f"{PASSED}{claim}")


def expect(found, wanted):
    assert found == wanted, f"expected {wanted!r}, but found {found!r}"
