"""Stores the answers of models as checkpoints, replays them, and forgets those that make a handler fail."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import itertools

from ._checkpoints import encode_value
from ._content import Content
from ._durable import Durable
from ._history import FORGET, MODEL
from ._idleness import Wait
from ._line import Event
from ._threads import log

# A larger answer (bytes) is compressed in a thread, so that heartbeats go on.
_MOST_SYNC_COMPRESSION = 65_536


class AnswerStore:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._history, self._attempt = durable, durable.history, durable.attempt
        self.taken: set[str] = set()
        """The names in use. A call that fails frees its name, so that its repeat is found in a replay."""
        self._replayed: list[str] = []
        self._has_warned = False

    def take_name(self, request: bytes) -> str:
        """A replay skips finished steps, so equal requests in two steps must not share their numbers."""
        step = next((scope.step for scope in reversed(self._durable.steps)), "")
        forms = self._attempt.calls.line.keys.digestibles(f"{step}\n".encode() + request)
        digests = [hashlib.sha256(form).hexdigest()[:32] for form in forms]
        numbered = ([f"{MODEL}{digest}-{n}" for digest in digests] for n in itertools.count())
        names = next(filter(self.taken.isdisjoint, numbered))
        self.taken.add(name := next(filter(self._history.model_answers.__contains__, names), names[0]))
        self._durable.idleness.replay_cost += 1
        self._durable.has_called_model |= not step
        return name

    async def replay(self, name: str) -> tuple[str, bytes] | None:
        """The content type and the body, if they are stored."""
        await self._durable.passed(Wait("worker", name))
        if (event := self._history.model_answers.get(name)) is None:
            return None
        content = await self._attempt.content_of(event)
        self._replayed.append(name)
        self._history.reached = max(self._history.reached, event["n"])
        if self._history.is_beyond_catch_up(event) and not self._durable.steps:
            await self._durable.catch_up()
        kind, _, body = gzip.decompress(content.payload).partition(b"\n")
        return kind.decode(), body

    async def missed(self) -> None:
        """A new answer has begun, so followers have not had its text."""
        if self._history.is_behind and not self._durable.steps:
            await self._durable.catch_up()
        # Earlier answers may belong to a step that the replay has skipped.
        unused = (event for name, event in self._history.model_answers.items() if name not in self.taken)
        if not self._has_warned and any(event["n"] > self._history.reached for event in unused):
            self._has_warned = True
            advice = "If a request holds a time or a tool's result, get that from task.step()."
            log.warning("A model call of %s matches no stored answer, and is paid. %s", self._attempt, advice)

    async def store(self, name: str, kind: str, body: bytes, usage: Event) -> None:
        plain = f"{kind}\n".encode() + body
        value = (
            gzip.compress(plain, 3)
            if len(plain) < _MOST_SYNC_COMPRESSION
            else await asyncio.to_thread(gzip.compress, plain, 3)
        )
        checkpoint = {"name": name, "ms": usage["ms"], "midText": True}
        async with self._durable.turn:
            step = {"kind": "checkpoint", "checkpoint": checkpoint, "usage": usage}
            await self._attempt.writer.step(step, Content("bytes", value))

    async def forget(self) -> None:
        """The handler has failed. If it got no further than before, a replayed answer may be the reason."""
        history = self._history
        replayed = [name for name in self._replayed if name in history.suspects]
        if replayed and not await history.has_advanced():
            names = history.suspects if history.has_forgotten else replayed[-1:]
            step = {"kind": "checkpoint", "checkpoint": {"name": FORGET, "midText": True}}
            await self._attempt.writer.step(step, encode_value(FORGET, names))
