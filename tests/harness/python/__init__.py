"""What the Python suites share. The folder of a suite has a link `harness` to this one, so the import needs no path."""

from .ports import free_port
from .postgres import POSTGRES_PROGRAMS, Postgres
from .servers import is_healthy, listens, start_server
from .waiting import wait_until

__all__ = ["POSTGRES_PROGRAMS", "Postgres", "free_port", "is_healthy", "listens", "start_server", "wait_until"]
