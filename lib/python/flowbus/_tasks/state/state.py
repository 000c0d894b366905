"""Shared state, for askers and handlers. See docs/guides/state.md, and lib/client/tasks/state.ts."""

from __future__ import annotations

import base64
import copy
import re
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content, Encoding, encode
from ..._ground.encryption import entry_context
from ..._ground.schemas import Target
from ..._ground.threads import Blocking, blocking, on_line, wait
from ..asking.asking import Asker
from ..asking.handles import BlockingTaskHandle, TaskHandle
from .state_lines import AskerLine, LineToTask, Operation, StateLine

_YEAR = 366 * 86_400
_MOST_KEY = 512
_ENCODINGS: dict[int, Encoding] = {1: "text", 2: "json"}


@dataclass(frozen=True)
class StateChange:
    """What `State.watch` gives."""

    key: str
    value: Any
    deleted: bool = False
    """The entry was deleted, or has expired. `value` is then None."""


class State:
    """A named map that a tree of tasks shares with its asker. A value is text, JSON or bytes.

    In a durable handler each call is a checkpoint, and each write is applied once. Writes raise STATE_FULL or
    PAYLOAD_TOO_LARGE.
    """

    def __init__(self, line: StateLine, name: str, plain: bool) -> None:
        if not isinstance(plain, bool):
            check.refuse("plain", "True or False", plain)
        self.name = _name("The name", name, 128)
        self._line, self._keys = line, line.scope.calls.line.keys
        self._accepts_plain = plain or not self._keys.encrypts

    @on_line
    async def get(self, key: str, default: Any = None) -> Any:
        """Returns `default` if there is no such entry."""
        op = self._op("get", key=_name("The key", key))

        async def work(operation: Operation) -> Event | None:
            return (await operation.send(op)).get("entry")

        entry = await self._line.run("get", f"{self.name}: {key}", work)
        return default if entry is None else self._decode(key, entry)

    @on_line
    async def set(self, key: str, value: object, *, ttl: float | None = None) -> None:
        """Returns when the value is safe. The entry is deleted after `ttl` seconds, at most a year."""
        op = self._op("set", key=_name("The key", key), ttl=check.millis("ttl", ttl, _YEAR))
        await self._write(op, encode(value))

    @on_line
    async def delete(self, key: str) -> None:
        """Does nothing if there is no such entry."""
        await self._write(self._op("delete", key=_name("The key", key)), None)

    @on_line
    async def update(
        self, key: str, change: Callable[[Any], Any], *, default: Any = None, ttl: float | None = None
    ) -> Any:
        """Replaces the value with what `change` makes of it, and returns that. No update is lost.

        `change` gets `default` if there is no entry. It may be called again, so it should be quick and have
        no effects. If it raises, the entry stays as it is.
        """
        _name("The key", key)
        millis = check.millis("ttl", ttl, _YEAR)
        handler = self._line.scope.calls.line.handler(change, "The change")

        async def changed(entry: Event | None) -> Content:
            # Another call must not get a default that this one has changed.
            value = await handler(copy.deepcopy(default) if entry is None else self._decode(key, entry))
            if value is None:
                check.refuse(
                    "The result of the change", "the new value. To remove an entry, delete it", value
                )
            return encode(value)

        async def work(operation: Operation) -> Event:
            named = {"key": key, **operation.names}
            while True:
                locked = await operation.send(self._op("lock", **named))
                entry: Event | None = locked.get("entry")
                if entry is not None and locked.get("outcome") == "duplicate":
                    return entry
                if locked.get("outcome") == "busy":
                    continue
                held = {**named, "lock": locked["lock"], "ifVersion": entry["version"] if entry else 0}
                try:
                    content = await changed(entry)
                except Exception:
                    if (await operation.send(self._op("unlock", **held))).get("outcome") == "conflict":
                        continue
                    raise
                answer = await operation.send(self._op("set", ttl=millis, **held), content)
                if answer.get("outcome") != "conflict":
                    return answer.get("entry") or _entry_of(self._keys.encrypt(content, self._context(key)))

        return self._decode(key, await self._line.run("update", f"{self.name}: {key}", work))

    @on_line
    async def entries(self, prefix: str = "") -> dict[str, Any]:
        """The entries whose keys begin with `prefix`, as they were at one moment, ordered by key."""
        op = self._read(prefix)

        async def work(operation: Operation) -> list[Event]:
            found: dict[str, Event] = {}
            page: Event = {"hasMore": True}
            while page["hasMore"]:
                page = await operation.send({**op, "cursor": page.get("cursor")})
                if page["reset"]:
                    found.clear()
                found.update((entry["key"], entry) for entry in page["entries"])
            return [found[key] for key in sorted(found) if "base64" in found[key]]

        entries = await self._line.run("entries", f"{self.name}: {prefix}", work)
        return {entry["key"]: self._decode(entry["key"], entry) for entry in entries}

    async def watch(self, prefix: str = "") -> AsyncIterator[StateChange]:
        """Gives the present entries, and then each change in order.

        A watcher that has fallen far behind, or has had a break, gets the latest value of each key that has
        changed. A durable handler may watch only inside a step.
        """
        watcher = _Watcher(self, prefix)
        while True:
            for change in await watcher.next_changes():
                yield change

    async def _write(self, op: Event, content: Content | None) -> None:
        async def work(operation: Operation) -> None:
            await operation.send(op | operation.names, content)

        await self._line.run(op["action"], f"{self.name}: {op['key']}", work, content)

    def _op(self, action: str, **fields: object) -> Event:
        return check.given(op="state", action=action, name=self.name, **self._line.place, **fields)

    def _read(self, prefix: str) -> Event:
        return self._op("read", prefix=None if prefix == "" else _name("The prefix", prefix))

    def _context(self, key: str) -> str:
        return entry_context(self.name, key)

    def _decode(self, key: str, entry: Event) -> Any:
        stored = Content(_ENCODINGS.get(entry["encoding"], "bytes"), base64.b64decode(entry["base64"]))
        content = self._keys.decrypt(stored, self._context(key))
        if not (content.encrypted or self._accepts_plain):
            problem = f"This agent encrypts, but the entry {key} of the state {self.name} is not encrypted."
            raise FlowbusError("FORBIDDEN", f"{problem} Accept it with plain=True.")
        return content.data


class _Watcher:
    def __init__(self, state: State, prefix: str) -> None:
        self._state, self._op = state, state._read(prefix)
        self._page: Event = {}
        self._versions: dict[str, int] = {}
        self._unseen: set[str] = set()
        """After a reset: the keys that the broker has not named again."""

    @on_line
    async def next_changes(self) -> list[StateChange]:
        state, versions, changes = self._state, self._versions, []
        place = {"cursor": self._page.get("cursor"), "watch": not self._page.get("hasMore")}
        page = self._page = await state._line.poll(self._op | place)
        if page["reset"]:
            self._unseen = set(versions)
        for entry in page["entries"]:
            self._unseen.discard(key := entry["key"])
            if "base64" not in entry:
                if versions.pop(key, None) is not None:
                    changes.append(StateChange(key, None, deleted=True))
            elif versions.get(key) != entry["version"]:
                versions[key] = entry["version"]
                changes.append(StateChange(key, state._decode(key, entry)))
        while self._unseen and not page["hasMore"]:
            del versions[key := self._unseen.pop()]
            changes.append(StateChange(key, None, deleted=True))
        return changes


class BlockingState(Blocking[State]):
    """`flowbus.State` with methods that block."""

    name: str

    get = blocking(State.get)
    set = blocking(State.set)
    delete = blocking(State.delete)
    update = blocking(State.update)
    entries = blocking(State.entries)

    def watch(self, prefix: str = "") -> Iterator[StateChange]:
        """See `flowbus.State.watch`."""
        watcher = _Watcher(self._inner, prefix)
        while True:
            yield from wait(watcher.next_changes())


def state(
    self: Asker,
    to: Target | TaskHandle[Any] | BlockingTaskHandle[Any],
    name: str,
    *,
    tenant: str | None = None,
    plain: bool = False,
) -> State:
    """The state with this name that this agent shares with its tasks for `to`, and with their subtasks.

    With a task as `to`, it is the state that this task sees: a fork has its own.

    Args:
        tenant: The tenant of those tasks.
        plain: Accepts unencrypted values although the agent encrypts.
    """
    if isinstance(to, TaskHandle | BlockingTaskHandle):
        if tenant is not None:
            check.refuse("tenant", "absent if a task is given", tenant)
        return State(LineToTask(self._scope, to.address), name, plain)
    return State(
        AskerLine(self._scope, to, None if tenant is None else _name("tenant", tenant, 64)), name, plain
    )


def _name(option: str, value: str, most: int = _MOST_KEY) -> str:
    if re.search(r"[\0-\x1f\x7f-\x9f]", check.text(option, value, most)):
        check.refuse(option, "a text without control characters", value)
    return value


def _entry_of(content: Content) -> Event:
    number = next((number for number, name in _ENCODINGS.items() if name == content.encoding), 0)
    return {"encoding": number, "base64": base64.b64encode(content.payload).decode()}
