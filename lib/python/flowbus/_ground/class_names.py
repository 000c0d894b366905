"""Names classes in stored data, and finds them again."""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import sys
import typing
from contextvars import ContextVar
from typing import Any

_PACKAGE = "flowbus"

declared_classes: ContextVar[dict[str, type]] = ContextVar("declared_classes")
"""The classes of a schema by name, while one of its values is stored or restored. They may be local."""


def name_of(kind: type) -> str:
    """Our own classes are named by the package alone, so a file may move between two releases."""
    module = _PACKAGE if _is_ours(kind.__module__) else kind.__module__
    return f"{module}:{kind.__qualname__}"


def _is_ours(module: str) -> bool:
    return module.partition(".")[0] == _PACKAGE


def _own_class(name: str) -> type | None:
    """Release 0.5.0 has stored the module too, which may be gone. An exported class comes first."""
    homes = sorted(filter(_is_ours, list(sys.modules)))
    found = (getattr(sys.modules[home], name, None) for home in homes)
    return next((each for each in found if isinstance(each, type) and _is_ours(each.__module__)), None)


def reference_to(kind: Any) -> Any:
    """A name, or for a generic class a list: the name and the arguments. Raises if it leads to no class."""
    generic = getattr(kind, "__pydantic_generic_metadata__", {})
    if origin := generic.get("origin") or typing.get_origin(kind):
        with contextlib.suppress(Exception):
            reference = [name_of(origin), *map(reference_to, generic.get("args") or typing.get_args(kind))]
            if class_of(reference) == kind:
                return reference
        kind = origin  # To pydantic, a model is equal with and without its arguments.
    if class_of(name_of(kind)) is not kind:
        raise TypeError(f"its class {kind.__qualname__} cannot be found by its name")
    return name_of(kind)


def class_of(reference: Any) -> Any:
    """Stored data must not load a package that the program does not use. Its modules may load lazily."""
    if isinstance(reference, list):
        origin, *arguments = map(class_of, reference)
        return origin if None in (origin, *arguments) else origin[tuple(arguments)]
    if declared := declared_classes.get({}).get(reference):
        return declared
    module, _, path = reference.partition(":")
    if _is_ours(module):
        return _own_class(path)
    if module.split(".")[0] not in sys.modules:
        return None
    try:
        found = functools.reduce(getattr, path.split("."), importlib.import_module(module))
    except (ImportError, AttributeError):
        return None
    return found if isinstance(found, type) else None


def local_class(name: str) -> type | None:
    """A class that a function has defined. A caller whose `except` names it has it in a variable."""
    frame = inspect.currentframe() if "<locals>" in name else None
    while frame is not None:
        for value in list(frame.f_locals.values()):
            if issubclass(type(value), type) and name_of(value) == name:
                return typing.cast(type, value)
        frame = frame.f_back
    return None
