"""The operations that wait for an answer, or for room to be sent."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .._errors import FlowbusError

Event = dict[str, Any]

# The unanswered operations of one kind may cost this much. With more, a broker may stop reading, and then
# answers no pings. Each kind has its own window, so a held publish delays no step and no reply.
_WINDOW = 1 << 20
# An operation costs its text and this much, as the broker counts it.
_OVERHEAD = 512
# These stay open for long, and the broker limits their number.
_COSTS = {"request": _WINDOW // 1024, "fetch": _WINDOW // 16, "read": _WINDOW // 8192}
# `TaskCalls` and `receive` repeat these.
_REPEATED = ("task", "step", "read", "quota", "fetch")
_MOST_REF = 0xFFFFFFFF
_REFUSALS_OF_PARTS = ("LIMIT_REACHED", "PAYLOAD_GONE", "POOL_FULL", "RATE_LIMITED")


@dataclass
class Call:
    """One operation. `Line.start` explains `again`, `bound`, `each` and `ahead`."""

    kind: str
    text: bytes
    answer: asyncio.Future[Event]
    again: bool
    bound: bool
    each: Callable[[Event], bool | None] | None
    window: str
    ahead: Sequence[bytes] = ()
    timer: asyncio.TimerHandle | None = None
    was_heard: bool = False
    """A read that stays open has had an answer since its time limit began."""
    is_following: bool = False
    """The broker has kept the read open."""

    @property
    def cost(self) -> int:
        return _COSTS.get(self.kind) or min(len(self.text) + sum(map(len, self.ahead)) + _OVERHEAD, _WINDOW)

    def end_timer(self, _: object) -> None:
        if self.timer is not None:
            self.timer.cancel()

    def fail(self, error: FlowbusError) -> None:
        if not self.answer.done():
            self.answer.set_exception(error.copy())
            self.answer.exception()  # Nobody has to await the answer, so asyncio shall not log it.


def window_of(op: Event, is_large: bool) -> str:
    """No task waits behind those of another priority, and no small step behind large ones."""
    if op["op"] == "task":
        return f"task {op.get('priority')}"
    return "put" if is_large else str(op["op"])


@dataclass
class _Window:
    used: int = 0
    waiting: OrderedDict[int, Call] = field(default_factory=OrderedDict)


class Calls:
    def __init__(self) -> None:
        self._write: Callable[[bytes], None] | None = None
        self._max_text = 0
        self._ref = 0
        self._sent: dict[int, Call] = {}
        # An error may cross an `unfollow`.
        self._unfollowed: deque[int] = deque(maxlen=1024)
        self._windows: defaultdict[str, _Window] = defaultdict(_Window)

    def add(self, call: Call) -> None:
        self._ref = ref = self._ref % _MOST_REF + 1
        call.text = b'{"ref":%d,%b' % (ref, call.text[1:])
        window = self._windows[call.window]
        window.waiting[ref] = call
        self._pump(window)
        if ref in window.waiting or call.again:
            call.answer.add_done_callback(lambda _: window.waiting.pop(ref, None))

    def answered(self, event: Event, error: FlowbusError | None) -> bool:
        """Returns whether `event` belongs to a call."""
        call = self._sent.get(event.get("ref", 0))
        stays_open = event["op"] == "piece" or "more" in event
        if call is None:
            return stays_open or event.get("ref") in self._unfollowed or self._refuses_part(event)
        is_last = not stays_open and (event["op"] != "part" or event["last"])
        call.was_heard = stays_open
        if error is not None:
            call.fail(error)
        elif not call.answer.done():
            wants_more = call.each is None or call.each(event) is not False
            if is_last or not wants_more:
                call.answer.set_result(event)
        # A call that was given up keeps its room until now, because the broker still had it.
        if is_last:
            self._free(event["ref"])
        elif stays_open and not call.is_following:
            call.is_following = True
            call.answer.add_done_callback(lambda _: self._unfollow(event["ref"]))
        return True

    def _refuses_part(self, event: Event) -> bool:
        """The parts that go ahead of a call have no ref. If one is refused, that call fails too."""
        is_refusal = event["op"] == "error" and "ref" not in event and event["code"] in _REFUSALS_OF_PARTS
        return is_refusal and any(call.ahead for call in self._sent.values())

    def _unfollow(self, ref: int) -> None:
        if ref in self._sent and self._write is not None:
            self._write(b'{"op":"unfollow","ref":%d}' % ref)
            self._unfollowed.append(ref)
            self._free(ref)

    def _free(self, ref: int) -> None:
        call = self._sent.pop(ref)
        self._windows[call.window].used -= call.cost
        self._pump(self._windows[call.window])

    def connected(self, write: Callable[[bytes], None], max_text: int) -> None:
        self._write, self._max_text = write, max_text

    def hold(self) -> None:
        """The connection is about to end. Later calls wait for the next one, and answers may still come."""
        self._write = None

    def resume(self) -> None:
        for window in list(self._windows.values()):
            self._pump(window)

    def broken(self, error: FlowbusError, *, for_good: bool = False) -> None:
        self._write = None
        for ref, call in reversed(self._sent.items()):
            if call.again and not call.answer.done():
                # A repeat keeps its place before later calls.
                self._windows[call.window].waiting[ref] = call
                self._windows[call.window].waiting.move_to_end(ref, last=False)
            else:
                call.fail(error)
        self._sent.clear()
        for window in self._windows.values():
            window.used = 0
            for call in window.waiting.values():
                if for_good or call.bound:
                    call.fail(error)

    @property
    def is_waiting(self) -> bool:
        return any(not call.answer.done() for call in self._sent.values())

    @property
    def are_all_repeated(self) -> bool:
        """Whether a broken connection would fail none of the calls that were sent."""
        return all(call.again or call.kind in _REPEATED or call.answer.done() for call in self._sent.values())

    def unanswered(self, *kinds: str) -> list[asyncio.Future[Event]]:
        calls = [*self._sent.values(), *(c for w in self._windows.values() for c in w.waiting.values())]
        return [call.answer for call in calls if call.kind in kinds and not call.answer.done()]

    def _pump(self, window: _Window) -> None:
        while self._write is not None and window.waiting:
            ref, call = next(iter(window.waiting.items()))
            if window.used + call.cost > _WINDOW:
                return
            del window.waiting[ref]
            if len(call.text) > self._max_text:  # The broker would end the connection.
                problem = (
                    f"The {call.kind} has {len(call.text)} bytes, and the broker takes {self._max_text}."
                )
                call.fail(FlowbusError("PAYLOAD_TOO_LARGE", f"{problem} Send less."))
            elif not call.answer.done():
                window.used += call.cost
                self._sent[ref] = call
                for text in (*call.ahead, call.text):
                    self._write(text)
