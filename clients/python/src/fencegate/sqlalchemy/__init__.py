"""SQLAlchemy 2 as a store: Core, the ORM and asyncio."""

from typing import TYPE_CHECKING

import sqlalchemy
from sqlalchemy.engine import Engine

from .._patch import require_version

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

__all__ = ["attach"]

require_version("SQLAlchemy", sqlalchemy.__version__, (2, 0))


def attach(engine: "Engine | AsyncEngine") -> None:  # noqa: UP037 (without quotes, `inspect.signature` would fail)
    """Makes the engine's connections and sessions send the tokens under a lock. Call it before you use the engine."""
    # These modules need a version that has passed the check.
    from . import _connections, _store

    sync_engine = getattr(engine, "sync_engine", engine)
    if not isinstance(sync_engine, Engine):
        raise TypeError(f"attach needs an Engine or an AsyncEngine, not {type(engine).__name__}")
    _connections.attach(sync_engine)
    _store.install()
