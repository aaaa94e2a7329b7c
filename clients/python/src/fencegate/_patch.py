"""Wraps a framework's method where the framework has no hook, and refuses a version that can't work."""

import functools
import inspect
import re
from collections.abc import Callable
from typing import Any

from ._errors import UsageError

Method = Callable[..., Any]


def require_version(package: str, version: str, lowest: tuple[int, int]) -> None:
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < lowest:
        raise UsageError(f"fencegate can't work with {package} {version}. Install {lowest[0]}.{lowest[1]} or newer")


def method_of(owner: object, name: str, parameters: tuple[str, ...] | None = None) -> Method:
    """Fails if the framework has removed the method, or changed these parameters."""
    method: Method | None = getattr(owner, name, None)
    if method is None or (parameters and tuple(inspect.signature(method).parameters) != parameters):
        package = owner.__module__.partition(".")[0]
        raise UsageError(
            f"fencegate can't work with this version of {package}, which has changed the method {name}. "
            "Upgrade fencegate, or install a version that its README names"
        )
    return method


def wrap(owner: object, name: str, wrapper: Method) -> None:
    """The wrapper gets the original method before its arguments."""
    original = method_of(owner, name)

    def method(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    async def async_method(*args: Any, **kwargs: Any) -> Any:
        return await wrapper(original, *args, **kwargs)

    setattr(owner, name, functools.wraps(original)(async_method if inspect.iscoroutinefunction(wrapper) else method))
