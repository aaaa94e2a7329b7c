"""Copies the recipes of examples/recipes. It changes their ports, and adds the points at which a worker can pause."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docs/pools.md").read_text()
FILES = {file.name: file.read_text() for file in (ROOT / "examples/recipes").glob("*.*") if file.is_file()}
# The page's rule, for both databases.
PASSING = (ROOT / "examples/fence.yaml").read_text()

LOCK = {"locked": "token = .*draw", "numbered": "token = .*draw"}
SQL = {"read": "SELECT paid", "written": "UPDATE orders"}
# For each file and point, the line after which `reach(POINT)` is called. The point `locked` lies before its line.
POINTS = {
    "locks.py": LOCK,
    "with_sqlalchemy.py": SQL,
    "with_django.py": {"read": r"objects\.get", "written": r"\.save"},
    "with_redis.py": {"read": r"read\.execute"},
    "locks.mjs": LOCK,
    "with-pg.mjs": SQL,
    "with-mysql2.mjs": SQL,
    "with-ioredis.mjs": {"read": '"GET"'},
    "Orders.java": {"locked": "checkExists", "numbered": r"node == null.*\n.*\n", **SQL},
    "orders.go": {"locked": r"draw\.Run", "numbered": r"draw\.Run", "read": r"SQL\.Read.*\n.*\n", "written": r"SQL\.Write.*\n.*\n"},
}
CALLS = {".py": 'reach("{}", locals())', ".mjs": 'await reach("{}");', ".java": 'Workers.reach("{}");', ".go": 'Reach(ctx, "{}")'}


def write_files(folder, ports):
    for name, text in FILES.items():
        # The workers run their queries without a lock on the recipe's pool.
        text = text.replace("const pool =", "export const pool =")
        (folder / name).write_text(with_ports(with_points(name, text), ports))


def with_points(name, text):
    for point, line in POINTS.get(name, {}).items():
        text = add_point(text, line, point, CALLS[Path(name).suffix])
    return text


def add_point(text, line, point, call):
    call = call.format(point)
    both = rf"\1{call}\n\g<0>" if point == "locked" else rf"\g<0>\1{call}\n"
    text, count = re.subn(rf"(?m)^([ \t]*).*{line}.*\n", both, text)
    assert count == 1, f"{count} lines of a recipe match {line!r}"
    return text


def points(file):
    """The points of a recipe and of its lock."""
    return list(LOCK | POINTS[file])


def configuration(ports):
    return with_ports(FILES["fence.yaml"], ports)


def gate_user(server):
    """The statements that create the gate's own user."""
    return re.search(rf"(?m)^-- In {server}.*\n(.*\n)", TEXT)[1]


def refusal(client):
    """The expression that is true if `error` is a refusal."""
    return re.search(rf"(?m)^\| {re.escape(client)} \| `(.*)` \|$", FILES["README.md"])[1]


def with_ports(text, ports):
    return re.sub(r"\b\d{4}\b", lambda number: str(ports.get(int(number[0]), number[0])), text)
