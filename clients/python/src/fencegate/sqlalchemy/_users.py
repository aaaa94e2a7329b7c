"""Finds the sessions and connections that the running task or thread has used last. A call may touch only these."""

import asyncio
from contextvars import ContextVar
from weakref import WeakKeyDictionary, WeakSet, ref

from .._calls import current_runner


class LastUsers[T]:
    def __init__(self) -> None:
        self._current: ContextVar[_User[T] | None] = ContextVar("fencegate.user", default=None)
        self._last: WeakKeyDictionary[T, _User[T]] = WeakKeyDictionary()

    def use(self, item: T) -> None:
        user = self._user()
        if self._last.get(item) is not user:
            self._last[item] = user
            for each in (user, *user.creators):
                each.items.add(item)

    def own(self) -> list[T]:
        """An item returns from a finished task to its creators, because `gather` can run a statement as a task."""
        user = self._user()
        return [item for item in user.items if self._last[item] is user or self._last[item].has_finished()]

    def _user(self) -> _User[T]:
        runner = current_runner()
        user = self._current.get()
        if user is None or user.runner() is not runner:
            user = _User(runner, user)
            self._current.set(user)
        return user


class _User[T]:
    """A task or thread together with its context.

    The context alone is not enough, because a new task copies it. Nor is the thread, because a server's thread pool
    runs the steps of many requests in turn.
    """

    def __init__(self, runner: object, creator: _User[T] | None) -> None:
        self.runner = ref(runner)
        self.loop = runner.get_loop() if isinstance(runner, asyncio.Task) else None
        self.items: WeakSet[T] = WeakSet()
        # Only tasks of one loop, so that no two threads touch one set.
        self.creators: list[_User[T]] = []
        if creator and self.loop and creator.loop is self.loop:
            self.creators = [each for each in (creator, *creator.creators) if not each.has_finished()]

    def has_finished(self) -> bool:
        runner = self.runner()
        return runner is None or (isinstance(runner, asyncio.Task) and runner.done())
