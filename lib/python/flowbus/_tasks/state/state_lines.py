"""How the calls of a `State` reach the broker: in the name of an asker, or as part of an attempt."""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any
from weakref import WeakKeyDictionary

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.content import Content
from ..._ground.schemas import Target
from ..._ground.threads import R
from ..asking.asking import submit, target_field
from ..asking.handles import Scope
from ..attempts.attempt import Attempt
from ..base.task_calls import PATIENCE, TaskCalls
from ..durable.actions import digest_of
from ..durable.durable import Durable
from ..durable.step_call import run_step
from ..durable.step_run import StepRun
from .state_names import name_of_call

# The receipts of this many seconds share a call, up to this number.
_FORGET_PAUSE = 0.01
_MOST_RECEIPTS = 64

_unforgotten: WeakKeyDictionary[TaskCalls, dict[str, list[str]]] = WeakKeyDictionary()
"""By mailbox: the receipts that wait for their call."""

Send = Callable[[Event, Content | None], Awaitable[Event]]


class Operation:
    """One call of a `State`. A write has the same `names` in each repeat and replay."""

    def __init__(self, send: Send, names: Event | None = None) -> None:
        self._send = send
        self.names: Event = names or {"token": secrets.token_hex(12)}
        self.last: Event = {}

    async def send(self, op: Event, content: Content | None = None) -> Event:
        self.last = await self._send(op, content)
        return self.last


Work = Callable[[Operation], Coroutine[Any, Any, R]]


class StateLine:
    def __init__(self, scope: Scope, place: Event) -> None:
        self.scope, self.place = scope, place

    async def send(self, op: Event, content: Content | None) -> Event:
        return await self.scope.act(self.scope.calls.call(op, content))

    async def run(self, verb: str, what: str, work: Work[R], value: Content | None = None) -> R:
        """`verb`, `what` and the `value` of a `set` tell it from others in a replay.

        `work` must return plain data.
        """
        result = await self.scope.change(work(operation := Operation(self.send)))
        self._forget(operation.last)
        return result

    async def poll(self, op: Event) -> Event:
        """Sends a read of a watcher."""
        return await self.send(op, None)

    def _forget(self, answer: Event) -> None:
        """Tells the broker that nobody will repeat a write. If that call fails, the receipt expires."""
        if "receipt" not in answer:
            return
        calls = self.scope.calls
        if calls not in _unforgotten:
            calls.line.spawn(_forget_soon(calls))
        _unforgotten.setdefault(calls, {}).setdefault(answer["to"], []).append(answer["receipt"])


async def _forget_soon(calls: TaskCalls) -> None:
    await asyncio.sleep(_FORGET_PAUSE)
    for mailbox, receipts in _unforgotten.pop(calls).items():
        kind, _, name = mailbox.partition(":")
        op = {"op": "state", "action": "forget", "to": name if kind == "agent" else {"capability": name}}
        for at in range(0, len(receipts), _MOST_RECEIPTS):
            with contextlib.suppress(FlowbusError):
                await calls.call(op | {"receipts": receipts[at : at + _MOST_RECEIPTS]}, patience=PATIENCE)


class AskerLine(StateLine):
    def __init__(self, scope: Scope, to: Target, tenant: str | None) -> None:
        super().__init__(scope, {"to": target_field(to), "tenant": tenant})
        self._to = to

    async def send(self, op: Event, content: Content | None) -> Event:
        return await submit(self._to, lambda: self.scope.calls.call(op, content, patience=_patience_for(op)))


class LineToTask(StateLine):
    """An asker's line to the states that one task sees."""

    def __init__(self, scope: Scope, address: str) -> None:
        super().__init__(scope, {"task": address})

    async def send(self, op: Event, content: Content | None) -> Event:
        return await self.scope.calls.call(op, content, patience=_patience_for(op))


def _patience_for(op: Event) -> float:
    return math.inf if "watch" in op else PATIENCE


class AttemptLine(StateLine):
    def __init__(self, attempt: Attempt, new_run: Callable[[Durable, str], StepRun]) -> None:
        super().__init__(attempt, {"parent": attempt.parent})
        self._attempt, self._record, self._new_run = attempt, attempt.record, new_run

    @property
    def _durable(self) -> Durable | None:
        """None unless a replay repeats the caller. An `on_question` is never replayed."""
        durable = self._attempt.durable
        return (
            None if durable is None or any(scope.step is None for scope in durable.around[-1:]) else durable
        )

    async def run(self, verb: str, what: str, work: Work[R], value: Content | None = None) -> R:
        if (durable := self._durable) is None:
            return await super().run(verb, what, work)
        durable.check_caller("a state")
        keys, record = self.scope.calls.line.keys, self._record
        name = name_of_call(
            durable,
            verb,
            what,
            lambda: digest_of(keys.digestibles(value.payload)[0]) if value is not None else "",
        )
        checkpoint = f"{durable.history.fresh_at} {name}"
        # `createdAt` tells apart two tasks with one id, and `fresh_at` lets a fresh retry write again.
        token = record["address"].partition("@")[0] + digest_of(f"{record['createdAt']} {checkpoint}")
        operation = Operation(self.send, {"token": token, "durable": True, "checkpoint": checkpoint})
        result: R = await run_step(self._new_run(durable, name), work, (operation,))
        # Only now has the checkpoint taken the place of the receipt.
        self._forget(operation.last)
        return result

    async def poll(self, op: Event) -> Event:
        if (durable := self._durable) is not None and not durable.steps:
            remedy = "In a durable handler, watch a state inside task.step()."
            raise FlowbusError("BAD_OPTION", f"A replay could not see the same changes. {remedy}")
        return await super().poll(op)
