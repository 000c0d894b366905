"""A step's value as JSON. What JSON lacks is stored with its class, so that it comes back as what it was.

Models and dataclasses are stored by their attributes, because aliases and validators would change them.
"""

from __future__ import annotations

import base64
import contextlib
import copy
import dataclasses
import datetime
import decimal
import enum
import functools
import pathlib
import pickle
import uuid
import zoneinfo
from typing import Any

from ..._ground.class_names import class_of, name_of, reference_to
from ..._ground.secrets import is_secret_name

CLASS = "$flowbusClass"
_FROM_TEXT = (uuid.UUID, decimal.Decimal, pathlib.PurePath)
_COLLECTIONS = (tuple, set, frozenset)
_URLS = {"AnyUrl", "_BaseMultiHostUrl", "Url", "MultiHostUrl"}
_SECRETS = {"SecretStr", "SecretBytes", "Secret"}
_ABSENT: Any = object()


def tagged(value: Any, holders: tuple[int, ...] = ()) -> Any:
    """`holders` are the ids of the models and dataclasses around the value."""
    kind = type(value)
    if value is None or kind in (str, int, float, bool):
        return value
    if kind is list:
        return [tagged(each, holders) for each in value]
    if kind is dict and all(type(key) is str and key != CLASS for key in value):
        return {key: tagged(each, holders) for key, each in value.items()}
    if _is_record(kind):
        return _stored_record(value, holders)
    return {"value": _content_of(value, holders), CLASS: reference_to(kind)}


def _content_of(value: Any, holders: tuple[int, ...]) -> Any:
    if isinstance(value, enum.Enum):
        return tagged(value.value)
    if isinstance(value, datetime.datetime) and isinstance(value.tzinfo, zoneinfo.ZoneInfo):
        return f"{value.isoformat()} {value.tzinfo.key or ''}"
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if type(value) is datetime.timedelta:
        return [value.days, value.seconds, value.microseconds]
    if isinstance(value, _FROM_TEXT) or _is_pydantic(type(value), _URLS):
        return str(value)
    if _is_pydantic(type(value), _SECRETS):
        # A TypeError would leave the field to a serializer, which may reveal it.
        if (secret := value.get_secret_value()) not in ("", b""):
            raise ValueError("it has a secret. Fetch that inside each step that needs it")
        return tagged(secret)
    if isinstance(value, _COLLECTIONS) or type(value) is dict:
        return tagged(list(value.items() if isinstance(value, dict) else value), holders)
    if type(value) is bytes:
        return base64.b64encode(value).decode()
    if callable(getattr(value, "model_dump", None)):
        return value.model_dump(mode="json", by_alias=True)
    # The value's own text may hold a secret, and this message is stored.
    raise TypeError(f"it has the {type(value).__name__} <{name_of(type(value))}>")


def untagged(data: Any) -> Any:
    if isinstance(data, list):
        return [untagged(each) for each in data]
    if not isinstance(data, dict):
        return data
    if CLASS not in data:
        return {key: untagged(each) for key, each in data.items()}
    kind = class_of(data[CLASS])
    if kind is None:
        raise TypeError(f"{data[CLASS]} is gone")
    if "fields" in data and _is_record(kind):
        return _restored_record(kind, data)
    content = data["value"]
    if callable(getattr(kind, "model_validate", None)):
        return kind.model_validate(content, strict=False)  # A strict model would refuse its own JSON.
    if dataclasses.is_dataclass(kind):  # 0.2.0 has stored it.
        return _restored_record(kind, {"fields": content, "value": None})
    if issubclass(kind, datetime.date | datetime.time):
        text, _, zone = content.partition(" ")
        value: Any = kind.fromisoformat(text)
        if not zone:
            return value
        # The offset tells apart the two times of an hour that the clocks repeat.
        local = value.replace(tzinfo=zoneinfo.ZoneInfo(zone))
        return local if local.utcoffset() == value.utcoffset() else local.replace(fold=1)
    if kind is datetime.timedelta:
        return kind(*content)
    if kind is bytes:
        return base64.b64decode(content)
    is_known = kind is dict or issubclass(kind, (enum.Enum, *_FROM_TEXT, *_COLLECTIONS))
    if is_known or _is_pydantic(kind, _URLS | _SECRETS):
        return getattr(kind, "_make", kind)(untagged(content))  # A named tuple has `_make`.
    raise TypeError(f"{data[CLASS]} is no class for data")


def _is_pydantic(kind: type, names: set[str]) -> bool:
    """By name, because flowbus does not import pydantic."""
    return any(each.__name__ in names and each.__module__.startswith("pydantic") for each in kind.__mro__)


def _is_model(kind: type) -> bool:
    return hasattr(kind, "__pydantic_root_model__")


def _is_record(kind: type) -> bool:
    return _is_model(kind) or (dataclasses.is_dataclass(kind) and not issubclass(kind, enum.Enum))


def _fields_of(kind: Any) -> dict[str, Any]:
    if _is_model(kind):
        return dict(kind.model_fields)
    return {each.name: each for each in dataclasses.fields(kind)} | getattr(kind, "__pydantic_fields__", {})


def _parts_of(record: Any) -> dict[str, dict[str, Any]]:
    fields, own = _fields_of(type(record)), getattr(record, "__dict__", {})
    # A model is dumped in the order of its `__dict__`. A dataclass may have slots.
    values = own if _is_model(type(record)) else {n: getattr(record, n) for n in fields if hasattr(record, n)}
    others = {name: each for name, each in own.items() if name not in fields and not name.startswith("__")}
    return {
        "fields": {name: each for name, each in values.items() if name in fields},
        "extra": getattr(record, "__pydantic_extra__", None) or {},
        "private": (getattr(record, "__pydantic_private__", None) or {}) | others,
    }


def _stored_record(record: Any, holders: tuple[int, ...]) -> dict[str, Any]:
    """What cannot or must not be stored is left to the constructor, if that makes it the same again."""
    if id(record) in holders:
        raise TypeError("it contains itself")
    kind, fields = type(record), _fields_of(type(record))
    stored: dict[str, Any] = {CLASS: reference_to(kind), "fields": {}}
    left_out = []
    for part, values in _parts_of(record).items():
        for name, value in values.items():
            is_excluded = getattr(fields.get(name), "exclude", None) is True
            is_hidden = is_excluded or (part == "private" and is_secret_name(name))
            try:
                data = tagged(value, (*holders, id(record)))
            except TypeError as error:
                if not isinstance(getattr(kind, name, None), functools.cached_property):
                    left_out.append((part, name, value, str(error), is_hidden or part == "private"))
                continue
            if is_hidden and not _is_pydantic(type(value), _SECRETS):
                reason = "it is excluded or may be a secret, so it would be lost. Clear it"
                left_out.append((part, name, value, reason, False))
            else:
                stored.setdefault(part, {})[name] = data
    if _is_model(kind):
        stored["set"] = sorted(record.model_fields_set)
    if not left_out:
        return stored
    # A full dump is safe from default factories. The other keeps the `model_fields_set` of inner models.
    for exclude_unset in (False, True):
        stored["value"], again = None, {}
        with contextlib.suppress(Exception):
            if _is_model(kind):
                dump = record.model_copy(update=untagged(stored["fields"])).model_dump
                stored["value"] = dump(
                    mode="json", by_alias=True, exclude_unset=exclude_unset, warnings=False
                )
        with contextlib.suppress(Exception):
            again = _parts_of(_restored_record(kind, stored))
        losses = [
            f"{reason} (in {kind.__name__}.{name})"
            for part, name, value, reason, by_class in left_out
            if not _is_same(value, again.get(part, {}).get(name, _ABSENT), by_class)
        ]
        if not losses:
            return stored
    raise TypeError(losses[0])


def _is_same(one: Any, other: Any, by_class: bool) -> bool:
    """`by_class` is for a helper such as a lock or a client, which is never equal to a new one."""
    if type(one) is not type(other):
        return False
    with contextlib.suppress(Exception):
        if by_class or one == other:
            return True
    # Some classes have no `==`, and that of numpy gives no truth value. Nothing is ever unpickled.
    with contextlib.suppress(Exception):
        return pickle.dumps(one) == pickle.dumps(other)
    return False


def _restored_record(kind: Any, data: dict[str, Any]) -> Any:
    """A deploy may have removed fields, or added some with a default."""
    fields, is_model = _fields_of(kind), _is_model(kind)
    stored, extra, private = (untagged(data.get(part, {})) for part in ("fields", "extra", "private"))
    values = {name: each for name, each in (stored | extra).items() if name in fields}
    record = object.__new__(kind)
    if "value" in data or not (is_model or fields.keys() <= values.keys()):
        with contextlib.suppress(Exception):
            if is_model:
                record = kind.model_validate(data["value"], strict=False)
            else:  # `__post_init__` may change its arguments in place.
                names = values.keys() & {each.name for each in dataclasses.fields(kind) if each.init}
                record = kind(**{name: copy.copy(values[name]) for name in names})
            made = _parts_of(record)
            values, private = made["fields"] | values, made["private"] | private
    values |= _defaults_of(fields, values)
    if missing := [
        name for name in fields if name not in values and getattr(fields[name], "init", 1) is not False
    ]:
        raise TypeError(f"{kind.__name__}.{missing[0]} has no value and no default")
    if not is_model:
        for name, each in (values | private).items():
            object.__setattr__(record, name, each)
        return record
    declared = kind.__private_attributes__
    private |= _defaults_of(declared, private)
    extra = {name: each for name, each in extra.items() if name not in fields}
    state = {
        "__dict__": values | {name: each for name, each in private.items() if name not in declared},
        "__pydantic_fields_set__": {name for name in data["set"] if name in values or name in extra},
        "__pydantic_extra__": extra if extra or kind.model_config.get("extra") == "allow" else None,
        "__pydantic_private__": {name: private[name] for name in declared if name in private}
        if declared
        else None,
    }
    record.__setstate__(state)
    return record


def _defaults_of(fields: dict[str, Any], known: dict[str, Any]) -> dict[str, Any]:
    defaults = {}
    for name in (each for each in fields if each not in known):
        field = fields[name]
        if callable(field.default_factory):
            takes_data = getattr(field, "default_factory_takes_validated_data", False)
            defaults[name] = field.default_factory(known) if takes_data else field.default_factory()
        elif field.default is not dataclasses.MISSING and repr(field.default) != "PydanticUndefined":
            defaults[name] = copy.deepcopy(field.default)
    return defaults
