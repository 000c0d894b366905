"""Stores the answers of models as checkpoints, replays them, and forgets those that make a handler fail."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from collections.abc import Callable

from ._as_stream import as_stream, can_stream
from ._changed_calls import ChangedCalls, Verdict
from ._checkpoint_names import FORGET, MODEL
from ._content import Content
from ._durable import Durable
from ._idleness import Wait
from ._line import Event
from ._model_formats import ModelRequest
from ._outline import ON_QUESTION, FullOutline, Outline, key_of
from ._prompt_store import PromptStore
from ._stored_answer import (
    Origin,
    calls_tool,
    decode_answer,
    decode_origin,
    encode_answer,
    request_of,
    tools_called_in,
)
from ._threads import log

# A larger answer (bytes) is compressed in a thread, so that heartbeats go on.
_MOST_SYNC_COMPRESSION = 65_536
# An answer names at most so many requests that have none.
_MOST_UNANSWERED = 64


class AnswerStore:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._history, self._attempt = durable, durable.history, durable.attempt
        self._changed = ChangedCalls(durable)
        self._prompts = PromptStore(durable)
        self._taken: set[str] = set()
        # By name: the calls that are under way, each with the answers that it replaces, and its steps.
        self._sent: dict[str, tuple[Outline, list[int], list[str]]] = {}
        # By name: what each call adds to the `unanswered` of other answers.
        self._unanswered: dict[str, dict[str, int]] = {}
        self._replayed: list[str] = []
        self._has_warned = False

    @property
    def _step(self) -> str:
        return next((scope.step or "" for scope in reversed(self._durable.steps)), "")

    def take_name(self, request: bytes) -> str:
        """A replay skips finished steps, so equal requests in two steps must not share their numbers."""
        forms = self._attempt.calls.line.keys.digestibles(f"{self._step}\n".encode() + request)
        digests = [hashlib.sha256(form).hexdigest()[:32] for form in forms]
        numbered = ([f"{MODEL}{digest}-{n}" for digest in digests] for n in itertools.count())
        names = next(filter(self._taken.isdisjoint, numbered))
        self._taken.add(name := next(filter(self._history.answers.find, names), names[0]))
        return name

    def failed(self, name: str, outage: int) -> None:
        """Frees the name, so that the repeat of the call is found in a replay."""
        self._taken.discard(name)
        if (sent := self._sent.pop(name, None)) and outage:
            self._met_outage(name, sent[0], outage)
            self._durable.bookkeeping.outages[name] = (key_of(sent[0]), outage)

    def _met_outage(self, name: str, outline: Outline, status: int) -> None:
        self._unanswered[name] = {request_of(name): status, key_of(outline): status}

    async def replay(self, name: str, request: Callable[[], ModelRequest | None]) -> tuple[str, bytes] | None:
        """The content type and the body, if they are stored under this name."""
        if (event := self._history.answers.find(name)) is None:
            return None
        if event["n"] not in self._history.answers.unused:
            raise self._durable.stops.diverge(event, "Two calls have asked for the same stored answer.")
        self._durable.guard.doubts.pop(event["n"], None)
        return await self._give(event, None if event["checkpoint"]["name"] == name else request())

    async def replay_changed(
        self, name: str, request: ModelRequest, *, by_position: bool
    ) -> tuple[str, bytes] | int | None:
        """Like `replay`, for a request that has no answer. A number is the status of its earlier outage."""
        durable, answers = self._durable, self._history.answers
        is_in_hook = any(scope.step is None for scope in durable.around[-1:])
        now = FullOutline(request, ON_QUESTION if is_in_hook else self._step)
        with durable.idleness.count("working"):
            verdict = (
                await self._changed.judge(name, now, by_position=by_position)
                if answers.unused or answers.outages
                else Verdict()
            )
            if verdict.reuses is not None:
                answers.reuse(name, verdict.reuses)
                return await self._give(verdict.reuses, request)
            if verdict.fails_with:
                self._met_outage(name, now.outline, verdict.fails_with)
                return verdict.fails_with
            await durable.before_new()
        if verdict.skips_answer and not self._has_warned:
            self._has_warned = True
            advice = "Run tools through task.tool(), and put random values into task.step()."
            log.warning("A model call of %s matches no stored answer, and is paid. %s", self._attempt, advice)
        self._count_call()
        self._history.passed(Wait("worker", name))
        self._sent[name] = (now.outline, verdict.replaces, durable.step_names)
        self._unanswered[name] = {request_of(name): 0}
        durable.bookkeeping.outages.pop(name, None)
        return None

    def _count_call(self) -> None:
        self._durable.idleness.replay_cost += 1
        self._durable.has_called_model |= not self._step

    async def _give(self, event: Event, changed: ModelRequest | None) -> tuple[str, bytes]:
        """`changed` is the request, unless it is the one that the answer was stored for."""
        unused = self._history.answers.unused
        unused.discard(event["n"])
        self._count_call()
        try:
            with self._durable.idleness.count("working"):
                content = await self._attempt.content_of(event)
                await self._durable.order.turn(event["n"], is_slow=True)
        except BaseException:  # The client may repeat the call.
            unused.add(event["n"])
            raise
        self._replayed.append(event["checkpoint"]["name"])
        self._history.passed_checkpoint(event)
        if self._history.recoveries.is_on_old_path(event["n"]):
            self._durable.bookkeeping.note("kept", event["n"])
        self._history.recoveries.succeeded(event["checkpoint"]["name"], self._durable.step_names, event["n"])
        kind, body = decode_answer(content.payload)
        origin = decode_origin(content.payload) if changed else None
        if changed and origin and origin.outline and can_stream(origin.outline.format, changed.format):
            return as_stream(changed.format, body)
        return kind, body

    def began(self) -> None:
        """A new answer has begun, so followers have not had its text."""
        if not self._durable.steps:
            self._history.is_behind = False

    async def store(self, name: str, kind: str, body: bytes, usage: Event, prompt: Event | None) -> int:
        outline, replaces, steps = self._sent.pop(name)
        others = [statuses for other, statuses in self._unanswered.items() if other != name]
        unanswered = dict(item for statuses in others[-_MOST_UNANSWERED:] for item in statuses.items())
        answer = (
            kind,
            body,
            Origin(outline, calls_tool(body), tools_called_in(body, outline), unanswered, replaces, steps),
        )
        is_small = len(body) < _MOST_SYNC_COMPRESSION
        value = encode_answer(*answer) if is_small else await asyncio.to_thread(encode_answer, *answer)
        checkpoint = {"name": name, "ms": usage["ms"], "midText": True}
        async with self._durable.turn:
            if prompt is not None:
                await self._prompts.put(name, prompt)
            del self._unanswered[name]
            return await self._durable.store(checkpoint, Content("bytes", value), usage=usage)

    async def forget(self) -> None:
        """The handler has failed. If it got no further than before, a replayed answer may be the reason."""
        answers = self._history.answers
        replayed = [name for name in self._replayed if name in answers.suspects]
        if replayed and not await self._history.has_advanced():
            await self._durable.bookkeeping.store(
                FORGET, answers.suspects if answers.has_forgotten else replayed[-1:]
            )
