"""Wraps a framework's method where the framework has no hook."""

import functools
import inspect
from collections.abc import Callable
from typing import Any

Method = Callable[..., Any]


def wrap(owner: object, name: str, wrapper: Method) -> None:
    """The wrapper gets the original method before its arguments. If the method is missing, the set-up fails."""
    original = getattr(owner, name)

    def method(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    async def async_method(*args: Any, **kwargs: Any) -> Any:
        return await wrapper(original, *args, **kwargs)

    setattr(owner, name, functools.wraps(original)(async_method if inspect.iscoroutinefunction(wrapper) else method))
