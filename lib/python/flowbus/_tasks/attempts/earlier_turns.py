"""`Task.turns` of one attempt. lib/client/tasks/earlier-turns.ts describes its checkpoints.

A durable handler stores only which turns it got. A replay reads those again, or stops.
"""

from __future__ import annotations

import asyncio
import base64
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.checkpoint_names import COPIED_TURNS, TURNS
from ..._ground.content import Content
from ..asking.handles import ENDS, Scope, TaskState
from ..asking.turns import DEFAULT_LIMIT, ReadTurn, Turn, Turns, check_limit, latest, read_each, read_listed
from ..durable.durable import Durable
from .attempt import Attempt

_ADDRESS_DIGITS = 20


class EarlierTurns:
    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        # All three are keyed by the options of the call.
        self._stored: dict[str, Any] = {}
        self._read: dict[str, list[ReadTurn]] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def get(self, limit: int | None, all: bool) -> Turns[Turn]:
        """Each call gives new values, so a handler may change them."""
        check_limit(limit)
        attempt, durable = self._attempt, self._attempt.durable
        if attempt.record.get("conversation") is None:
            return Turns()
        key = f"{limit or DEFAULT_LIMIT}{' all' if all else ''}"
        async with self._locks[key]:
            if key not in self._stored:
                self._stored[key] = await self._step(key, lambda: attempt.act(self._choose(key, limit, all)))
            if isinstance(stored := self._stored[key], list):
                return Turns(_turn_of_copy(*turn) for turn in stored)
            if key not in self._read and durable is not None:
                self._read[key] = await attempt.change(self._read_again(durable, stored, all))
        return Turns(map(_turn_of, self._read[key]), stored.get("gaps", ()))

    async def _step(self, key: str, choose: Callable[[], Any]) -> Any:
        if (durable := self._attempt.durable) is None:
            return await choose()
        name = TURNS + key
        if COPIED_TURNS + key in durable.history.checkpoints:
            # A stored task may have the same turns in both forms, if a worker of 0.4.0 once resumed it.
            durable.history.reach([name])
            name = COPIED_TURNS + key
        durable.names.discard(name)  # An earlier call may have failed, or was cancelled.
        return await durable.step(name, choose)

    @property
    def _scope(self) -> Scope:
        return Scope(self._attempt.calls.on_behalf({"turnOf": self._attempt.parent}))

    async def _choose(self, key: str, limit: int | None, all: bool) -> Event:
        records, first = await latest(self._scope, _filters(all), limit)
        turns = self._read[key] = await read_listed(self._scope, records)
        until = first["completeUntil"]
        late = [_digits_of(turn.record) for turn in turns if turn.record["endedAt"] >= until]
        choice = {"count": len(turns), "until": until, "late": late, "checksum": _checksum_of(turns)}
        return choice | check.given(gaps=list(turns.gaps) or None)

    async def _read_again(self, durable: Durable, choice: Event, all: bool) -> list[ReadTurn]:
        """Raises REPLAY_DIVERGED."""

        def was_given(record: Event) -> bool:
            return record["endedAt"] < choice["until"] or _digits_of(record) in choice["late"]

        turns: list[ReadTurn] = []
        while choice["count"] > 0:
            try:
                records, _ = await latest(self._scope, _filters(all), choice["count"], was_given)
                turns = await read_each(self._scope, records)
            except FlowbusError as error:
                # The first run has had no error here, so a replay waits for a silent node.
                if error.code in ("MAILBOX_UNAVAILABLE", "TIMEOUT"):
                    continue
                if error.code != "PAYLOAD_GONE":
                    raise
            break
        if _checksum_of(turns) == choice["checksum"]:
            return turns
        raise durable.guard.diverge(
            "A turn that the handler got from task.turns() has since been deleted, evicted or run again.",
            "Otherwise cancel the task, or retry it with fresh, which repeats its steps.",
        )


def _filters(all: bool) -> Event:
    return {"states": list(ENDS) if all else ["done"]}


def _digits_of(record: Event) -> str:
    return str(record["address"][:_ADDRESS_DIGITS])


def _checksum_of(turns: list[ReadTurn]) -> int:
    return sum(int(turn.record["address"][:10], 16) + turn.record["endedAt"] for turn in turns)


def _turn_of(read: ReadTurn) -> Turn:
    def copy_of(content: Content) -> Any:
        return Content(content.encoding, content.payload).data

    turn = Turn(copy_of(read.input), read.result and copy_of(read.result))
    vars(turn).update(_id=read.record["id"], _state=read.record["state"])
    return turn


def _turn_of_copy(input: list[str], result: list[str] | None, state: TaskState = "done") -> Turn:
    def restored(encoding: str, text: str) -> Any:
        if encoding == "json":
            return Content("json", text.encode()).data
        return text if encoding == "text" else base64.b64decode(text)

    turn = Turn(restored(*input), result and restored(*result))
    if state != "done":
        vars(turn)["_state"] = state
    return turn
