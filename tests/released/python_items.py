"""Prints the public items of the Python library, one fact in each line. A later version must print all these lines too.

    PYTHONPATH=clients/python/src:target/tmp/library-python python3 -B tests/released/python_items.py > tests/released/VERSION/python.txt

What may not grow stands in one line: the members of an enum or a protocol, an error's bases, and the required parameters.
"""

import enum
import importlib
import inspect
import pkgutil
import typing

import fencegate


def items():
    yield from module_items(fencegate)
    for found in pkgutil.walk_packages(fencegate.__path__, "fencegate."):
        if "._" not in found.name:
            yield from module_items(importlib.import_module(found.name))


def module_items(module):
    yield f"module {module.__name__}"
    own = [name for name, item in vars(module).items() if getattr(item, "__module__", None) == module.__name__]
    for name in getattr(module, "__all__", own):
        item = getattr(module, name)
        yield from (class_items if inspect.isclass(item) else function_items)(f"{module.__name__}.{name}", item)


def class_items(path, item):
    yield f"class {path}({', '.join(base.__name__ for base in item.__bases__)})"
    if issubclass(item, enum.Enum):
        yield f"{path} has exactly {' '.join(f'{member.name}={member.value}' for member in item)}"
        return
    members = {name: member for name, member in vars(item).items() if name in ("__init__", "__call__") or name[0] != "_"}
    if typing.Protocol in item.__bases__:
        del members["__init__"]
        yield f"{path} has exactly {' '.join(members)}"
    for name, member in members.items():
        if inspect.isfunction(member):
            yield from function_items(f"{path}.{name}", member)
        elif isinstance(member, (classmethod, staticmethod)):
            yield f"{path}.{name} is a {type(member).__name__}"
            yield from function_items(f"{path}.{name}", member.__func__)
        else:
            yield f"{path}.{name} = {member!r}"


def function_items(path, function):
    parameters = inspect.signature(function).parameters.values()
    required = [each.name for each in parameters if each.default is each.empty]
    yield f"{'async ' * inspect.iscoroutinefunction(function)}def {path}({', '.join(required)})"
    for position, each in enumerate(parameters):
        place = "" if each.kind is each.KEYWORD_ONLY else f" at {position}"
        yield f"{path} takes {each.replace(annotation=each.empty)}, {each.kind.description}{place}"


if __name__ == "__main__":
    print(*items(), sep="\n")
