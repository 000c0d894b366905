"""A value that a schema has accepted stays accepted and the same in every replay of a durable handler.

lib/client/tasks/durable/checked-values.ts has the same rules. A model is restored without its validators.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import re
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from ..._errors import FlowbusError
from ..._ground.checkpoint_names import CHECKED
from ..._ground.class_names import declared_classes, reference_to
from ..._ground.content import Content, dumps
from ..._ground.schemas import Schema
from .replay import Replay
from .stored_values import CLASS, tagged, untagged
from .wait_ends import BEFORE_ALL


class CheckedValues:
    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        # Each function gives a copy of its own, which the handler may change.
        self._known: dict[str, Callable[[], Any]] = {}
        self._loading: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def get(self, key: str, schema: Schema, content: Content) -> Any:
        """`key` tells the value from the others of the task. Raises SCHEMA_MISMATCH."""
        name = f"{CHECKED}py {key}"  # A TypeScript worker cannot use these values, and keeps its own.
        token = declared_classes.set(schema.classes)
        try:
            async with self._loading[name]:
                if name not in self._known:
                    self._known[name] = await self._replay.attempt.change(self._load(name, schema, content))
            return self._known[name]()
        finally:
            declared_classes.reset(token)

    async def _load(self, name: str, schema: Schema, content: Content) -> Callable[[], Any]:
        history = self._replay.history
        if (event := history.checked.get(name)) is not None and event["n"] > history.fresh_at:
            stored = (await history.content_of(event)).json()
        elif name in history.ends.places:
            stored = {"data": _unchanged(schema, content)}
        else:
            return await self._accept(name, schema, content)
        try:
            value = untagged(stored["data"])
        except Exception:  # No checkpoint could hold it, or it no longer fits its class.
            with contextlib.suppress(FlowbusError):
                value = schema.check(content)
                if _digest_of(schema, value) == stored.get("digest"):
                    return lambda: value
            raise self._replay.guard.stop(_unstable("REPLAY_DIVERGED", schema)) from None
        # A deploy may have added a field, whose default must not change from now on.
        if _data_of(value) not in (None, stored["data"]) and _digest_of(schema, value) != stored.get(
            "digest"
        ):
            return await self._store(name, schema, content, value)
        return lambda: untagged(stored["data"])

    async def _accept(self, name: str, schema: Schema, content: Content) -> Callable[[], Any]:
        value, unchanged = schema.check(content), _unchanged(schema, content)
        if (data := _data_of(value)) is None or repr(data) != repr(unchanged):
            return await self._store(name, schema, content, value)
        # The ends of waits share a checkpoint, which is stored only if the handler acts or is suspended.
        self._replay.history.ends.add(name, BEFORE_ALL)
        return lambda: untagged(data)

    async def _store(self, name: str, schema: Schema, content: Content, value: Any) -> Callable[[], Any]:
        checkpoint, digest = {"name": name, "midText": True}, _digest_of(schema, value)
        if (data := _data_of(value)) is not None or value is None:
            with contextlib.suppress(FlowbusError):  # It may be too large.
                await self._replay.store(checkpoint, Content("json", dumps({"data": data, "digest": digest})))
                return lambda: untagged(data)
        if digest != _digest_of(schema, schema.check(content)):
            raise _unstable("SCHEMA_MISMATCH", schema)
        await self._replay.store(checkpoint, Content("json", dumps({"digest": digest})))
        return lambda: value


def _data_of(value: Any) -> Any:
    """None if the value would come back as another, as a `SecretStr` does."""
    with contextlib.suppress(Exception):
        if untagged(data := tagged(value)) == value:
            return data
    return None


def _unchanged(schema: Schema, content: Content) -> Any:
    """The stored form of a value that is the payload itself, or a model with just its fields."""
    data = tagged(Content(content.encoding, content.payload).data)
    if isinstance(data, dict) and hasattr(schema.kind, "model_fields"):
        with contextlib.suppress(TypeError):
            return {CLASS: reference_to(schema.kind), "fields": data, "set": sorted(data)}
    return data


def _digest_of(schema: Schema, value: Any) -> str:
    """It ignores the order of items, because each process orders a set differently."""
    try:
        items = re.split(rb"[][{},]", schema.encode(value).payload)
    except FlowbusError:
        return ""
    return hashlib.sha256(b",".join(sorted(items))).hexdigest()[:16]


def _unstable(code: str, schema: Schema) -> FlowbusError:
    return FlowbusError(
        code,
        f"The schema of {schema.capability} does not give the same {schema.part} again, and no checkpoint "
        "can restore that value. If you have changed the schema, deploy the earlier one and retry the task. "
        "Otherwise let the sender give the changing value, or make it in a step.",
    )
