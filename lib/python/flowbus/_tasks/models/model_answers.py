"""Stores the outcome of each model call. An equal request gets it back, or a named conversation's turn."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import hashlib
import itertools
import time
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import FAILED, FORGET, MODEL, REUSED
from ..._ground.content import Content
from ..._ground.threads import shielded
from ..durable.actions import Action
from ..durable.durable import Durable
from ..durable.guard import PATIENCE
from ..durable.idleness import Wait
from ..durable.order import NEW
from ..durable.sketches import differences_of, show_differences
from .as_stream import as_stream, can_stream
from .identity import anchor_of, digest_of_request, shape_of, sketch_of_request, state_of
from .old_outline import outage_of, outline_of
from .outcomes import Outcome, Outcomes
from .paid_request import PaidRequest
from .prompt_store import PromptStore
from .stored_answer import BROKEN, Origin, decode_answer, decode_origin, encode_answer

# A larger answer (bytes) is compressed in a thread, so that heartbeats go on.
_MOST_SYNC_COMPRESSION = 65_536
# A replay never repeats an `on_question` that has ended, so nobody asks for its answers.
_ON_QUESTION = "@onQuestion"
# Releases up to 0.5.0 have stored no calls of these APIs, or of unknown ones.
_NEWER_APIS = ("interactions", "language-model", "converse-stream", "invoke-with-response-stream")


@dataclasses.dataclass
class StoredCall:
    """A request of a durable handler."""

    name: str
    """The name of its checkpoint."""
    has_state: bool
    """The request names something that its provider keeps."""
    has_newer_api: bool
    """See `_NEWER_APIS`."""
    origin: Origin
    anchor: str | None
    is_open: bool = False
    """It is sent, and has no outcome yet."""
    outcome: Outcome | None = None
    """The next try of an enclosing step finds it."""


class AnswerStore:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._history, self._attempt = durable, durable.history, durable.attempt
        self._prompts, self._outcomes = PromptStore(durable), Outcomes()
        # The names of this run's calls.
        self._taken: set[str] = set()
        self._loading, self._is_loaded = asyncio.Lock(), False

    def open(self, url: Any, request: PaidRequest, name: str | None) -> StoredCall:
        """A call's name has a hash of the request, and a number that tells equal requests apart.

        The hash includes the enclosing step, because a replay skips finished steps and their requests.
        """
        durable, outcomes = self._durable, self._outcomes
        durable.check_caller(name and "a named LLM client")
        enclosing = durable.step_name
        step = _ON_QUESTION if any(scope.step is None for scope in durable.around[-1:]) else enclosing
        origin = Origin(step, request.format, shape_of(request), name=name)
        anchor = None if name is None else anchor_of(request)
        if name is not None:
            self._take_position(origin, anchor)
        if self._history.old.is_old_task and not state_of(request.fields):
            origin.outline = outline_of(request, step)
        # Other query parameters may hold a key.
        target = f"{enclosing}\n{request.place} {url.params.get('alt', '')}\n".encode()
        has_state = bool(state_of(request.fields) or request.fields.get("cachedContent"))
        has_newer_api = request.api != "known" or request.format.startswith(_NEWER_APIS)
        call = StoredCall(self._take_name(target + request.body), has_state, has_newer_api, origin, anchor)
        # An unchanged request has the digest of its outcome, so its replay need not compute one.
        same = outcomes.unused.get(call.name)
        known = same.origin.digest if same and not same.is_of_earlier_try else None
        origin.digest = known or digest_of_request(request)
        origin.count = outcomes.count(origin)

        def find_again() -> None:
            outcomes.restart(origin)
            self._taken.discard(call.name)
            if call.outcome:
                outcomes.add(dataclasses.replace(call.outcome, name=call.name, is_of_earlier_try=True))

        durable.before_next_try(find_again)
        durable.races.note_start(call.name, is_new=call.name not in self._history.answers.stored)
        return call

    def _take_name(self, request: bytes) -> str:
        """An answer may have been stored before the rotation of a key, so each key gives a name."""
        log, forms = self._history.answers, self._attempt.calls.line.keys.digestibles(request)
        digests = [hashlib.sha256(form).hexdigest()[:32] for form in forms]
        numbered = ([f"{MODEL}{digest}-{n}" for digest in digests] for n in itertools.count())
        names = next(filter(self._taken.isdisjoint, numbered))
        self._taken.add(
            name := next((one for one in names if one in log.stored or one in log.reuses), names[0])
        )
        return name

    def _take_position(self, origin: Origin, anchor: str | None) -> None:
        talk = self._outcomes.conversation_of(origin)
        talk.is_shared |= anchor is not None and anchor in talk.anchors
        talk.anchors.add(anchor)
        if talk.is_shared and talk.has_edit:
            raise self._durable.guard.diverge(
                f"Two conversations have the name {origin.name}, and one may have got the other's answer.",
                "In a loop, put the id of the item into the name.",
            )
        origin.position, talk.count = talk.count, talk.count + 1

    async def replay(
        self, call: StoredCall, request: PaidRequest, *, by_position: bool, keep_prompts: bool
    ) -> tuple[Origin, str, bytes] | None:
        """The origin, the content type and the body. None if the call must be sent."""
        with self._durable.idleness.count("working"):
            if not self._is_loaded and self._history.answers.stored:
                await self._attempt.change(self._load())
            found = await self._find(call, by_position)
            if found and await self._stands(found, call):
                return await self._give(found, call)
            outline = None if found else call.origin.outline
            if outline and (outage := await outage_of(outline, self._durable)):
                self._taken.discard(call.name)
                return outage
            call.origin.sketch = sketch_of_request(request)
            await self._before_sending(call, found, request.fields if keep_prompts else None)
        return None

    async def _load(self) -> None:
        async with self._loading:
            if self._is_loaded:
                return
            stored = self._history.answers.stored
            values = [
                step.payload for step in await asyncio.gather(*map(self._history.content_of, stored.values()))
            ]
            outcomes = [
                Outcome(event["n"], event["at"], name, origin, value)
                for (name, event), value in zip(stored.items(), values, strict=True)
                if (origin := decode_origin(value))
            ]
            replaced = {n for outcome in outcomes for n in outcome.origin.replaces or ()}
            for outcome in outcomes:
                if outcome.n in replaced:
                    self._durable.guard.reach(outcome.n)
                else:
                    self._outcomes.add(outcome)
                for key, status in (outcome.origin.unanswered or {}).items():
                    if status:
                        self._history.old.outages.setdefault(key, (outcome.n - 0.5, status))
            self._is_loaded = True

    async def _find(self, call: StoredCall, by_position: bool) -> Outcome | None:
        """Takes the outcome that belongs to this request."""
        durable, log, outcomes, now = self._durable, self._history.answers, self._outcomes, call.origin
        names = call.name, log.reuses.get(call.name, "")

        def find_other() -> Outcome | None:
            return outcomes.equal_to(names, now) or (outcomes.next_for(now) if by_position else None)

        found = outcomes.own_of(names, now)
        while found is None:
            if (other := find_other()) is None:
                return None
            # If the outcome belongs to another request, that request takes it before this wait ends.
            await self._attempt.act(durable.order.until_due(other.n))
            if other is find_other():
                found = other
                if other is not outcomes.equal_to(names, now) and other.n in log.numbers:
                    number = log.numbers.index(other.n) + 1
                    durable.bookkeeping.store_soon(f"{REUSED}{number}", [[call.name, other.name]])
        del outcomes.unused[found.name]
        durable.guard.reach(found.n)
        return found

    async def _stands(self, found: Outcome, call: StoredCall) -> bool:
        """Whether the handler gets the outcome, or the model is asked again."""
        failures, then, talk = (
            self._durable.failures,
            found.origin,
            self._outcomes.conversation_of(call.origin),
        )
        tried = found.is_of_earlier_try
        is_same = then.digest == call.origin.digest or (found.name == call.name and not tried)
        is_edit = then.name is not None and not is_same
        if then.status:
            if found.n in self._outcomes.mended:
                failures.raised_again(found.n)
            elif not await failures.raises_again(found.n, is_of_earlier_try=tried, forks=then.is_aborted):
                return False
            talk.anchors.discard(call.anchor)  # A client repeats a request that has failed.
            return True
        # `keeps_answer` pauses, which a long conversation cannot afford in each of its turns.
        is_settled = (
            is_edit and self._outcomes.goes_on_after(then) and self._durable.guard.action_behind(found.n)
        )
        if (tried or (is_edit and not is_settled)) and not await failures.keeps_answer(
            found.n, is_of_earlier_try=tried
        ):
            return False
        talk.has_edit |= is_edit and call.origin.name is not None
        return True

    async def _before_sending(self, call: StoredCall, replaced: Outcome | None, prompt: Event | None) -> None:
        durable, outcomes, origin = self._durable, self._outcomes, call.origin

        def acted_on() -> Action | None:
            # An outcome without a count is from 0.5.0, which has stored no answers of a newer API.
            rivals = outcomes.rivals_of(origin)
            rival = next((one for one in rivals if one.origin.count or not call.has_newer_api), None)
            return durable.guard.action_behind(rival.n) if rival else None

        if not replaced and (failed := outcomes.repeats_of(origin)):
            # An earlier run has not made this repeat. Its caller may have been cancelled between two tries.
            reason = "The handler repeats a request to an LLM, although it has acted on its failure."
            await durable.guard.hold(
                lambda: durable.failures.dependent_of(failed[-1]), reason, may_be_late=True
            )
        if outcomes.unused:
            await self._attempt.act(durable.order.until_due(NEW))
            await durable.guard.hold(
                acted_on, lambda left: self._explain(origin, prompt, left), _advice_for(call)
            )
        durable.bookkeeping.mark_rules()
        await durable.before_new()
        outcomes.ask_again(origin)
        origin.replaces, origin.repeats = [replaced.n] if replaced else None, outcomes.repeats_of(origin)
        # An equal request of another conversation may have stored its answer under this name.
        stored = {*self._history.answers.stored, *outcomes.unused} - {replaced.name if replaced else ""}
        if call.name in stored:
            names = (f"{call.name.rpartition('-')[0]}-{n}" for n in itertools.count())
            call.name = next(name for name in names if name not in stored and name not in self._taken)
            self._taken.add(call.name)
        call.is_open = True
        self._count_call()
        self._history.passed(Wait("worker", call.name))

    async def _explain(self, origin: Origin, prompt: Event | None, left: Action) -> str:
        """Names the stored call that is most like the request. A `prompt` is stored, for admins."""
        durable, numbers = self._durable, self._history.answers.numbers

        def differences(one: Outcome) -> list[str]:
            return differences_of(one.origin.sketch, origin.sketch or ()) if one.origin.sketch else []

        rivals = (one for one in self._outcomes.rivals_of(origin) if durable.guard.action_behind(one.n))
        rival = min(rivals, key=lambda one: len(differences(one)))
        if prompt is not None:
            async with durable.text_lock:  # See `nameOfStoppedCall` in lib/wire/checkpoint-names.ts.
                await self._attempt.act(self._prompts.put(f"{MODEL}unlike {int(rival.n)}", prompt))
        what = f"LLM call {numbers.index(rival.n) + 1}" if rival.n in numbers else "an earlier call"
        what += f" (event {int(rival.n)})"
        if rival.origin.sketch:
            what += f": {show_differences(differences(rival)) or 'a later message has changed'}"
        return (
            f"A request to an LLM differs from {what}. "
            f"The handler has acted on that answer. It has not come to {left}."
        )

    def _count_call(self) -> None:
        self._durable.idleness.replay_cost += 1
        self._durable.has_called_model |= not self._durable.steps

    async def _give(self, outcome: Outcome, call: StoredCall) -> tuple[Origin, str, bytes]:
        call.outcome, origin = outcome, outcome.origin
        self._outcomes.gave(outcome, call.origin)
        self._count_call()
        # No late action holds it back, because the handler may have begun one while it read the stream.
        await self._attempt.work(self._durable.order.until_due(outcome.n, is_slow=True))
        kind, body = decode_answer(outcome.value)
        if not origin.status:
            self._history.answers.replayed(outcome.name)
            self._history.passed_checkpoint(outcome.n, outcome.name)
            if can_stream(origin.format, call.origin.format):
                kind, body = as_stream(str(call.origin.format), body)
        return origin, kind, body

    async def until_aborted(self, outcome: Outcome) -> None:
        """The handler has given up this call, perhaps after a timer. It gets the time to do so again."""
        await self._attempt.work(
            asyncio.sleep(PATIENCE + self._durable.guard.took_until(outcome.n, outcome.at))
        )

    async def put(self, call: StoredCall, kind: str, body: bytes, usage: Event, prompt: Event | None) -> int:
        """Returns the number of the checkpoint."""
        checkpoint = {"name": call.name, "ms": usage["ms"]}
        n = await self._put(call, checkpoint, kind, body, prompt, usage=usage)
        self._history.answers.has_new = True
        return n

    async def put_failure(self, call: StoredCall, kind: str, body: bytes, **failure: Any) -> None:
        """The handler may act on a failure too, and on the start of a stream."""
        if call.is_open and self._attempt.ended is None:
            self._outcomes.conversation_of(call.origin).anchors.discard(call.anchor)
            call.origin = dataclasses.replace(call.origin, **{"status": BROKEN, **failure})
            checkpoint = {"name": call.name.replace(MODEL, FAILED)}
            with contextlib.suppress(FlowbusError), self._durable.idleness.count("working"):
                n = await shielded(self._put(call, checkpoint, kind, body, None))
                await self._durable.stored(n, is_slow=True)

    async def _put(
        self,
        call: StoredCall,
        checkpoint: Event,
        kind: str,
        body: bytes,
        prompt: Event | None,
        **fields: object,
    ) -> int:
        call.is_open, origin = False, call.origin
        origin.is_shared = self._outcomes.is_shared(origin)
        answer, is_small = (kind, body, origin), len(body) < _MOST_SYNC_COMPRESSION
        value = encode_answer(*answer) if is_small else await asyncio.to_thread(encode_answer, *answer)
        async with self._durable.text_lock:
            if prompt is not None:
                await self._prompts.put(call.name, prompt)
            n = await self._durable.store(checkpoint | {"midText": True}, Content("bytes", value), **fields)
        call.outcome = Outcome(n, time.time() * 1000, call.name, origin, value)
        self._outcomes.gave(call.outcome, origin)
        return n

    async def forget(self) -> None:
        """The handler has failed. If it got no further than before, a replayed answer may be the reason."""
        if blamed := self._history.answers.blamed:
            await self._durable.bookkeeping.store(FORGET, blamed)


def _advice_for(call: StoredCall) -> str:
    if call.has_state:
        return "Create in a step what the provider keeps, such as a conversation or a cache."
    if (name := call.origin.name) is None:
        return (
            "To let requests change, name each conversation with http_client(httpx2, name=...). "
            "Read the clock with task.now()."
        )
    return (
        f"The name {name} keeps no answer if several conversations share it, "
        "or if the API or the schema has changed."
    )
