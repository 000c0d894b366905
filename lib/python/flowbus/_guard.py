"""Knows how far a replay has followed the earlier runs, and doubts it where it may have left their path."""

from __future__ import annotations

import asyncio
import bisect
import time
from collections.abc import Callable
from typing import Literal, NamedTuple

from ._idleness import HOP
from ._line import Event
from ._scopes import Scope, entered_scopes

# How long (s) the handler's other branches get to end a doubt.
_PATIENCE = 2
# They get at most this much more (s). A step that runs must end, or the retry would repeat it. A branch that
# may be waiting for a timer of its own gets as long as it took in its first run.
_MOST_EXTRA_PATIENCE = 60


class Change(NamedTuple):
    """How a request differs from that of a stored answer."""

    parts: list[str]
    on_retry: str | None = None
    """After a recovery: whether the retry of a stop takes it for the "same" call or an "other" one."""
    suits_position: bool = False
    """Whether `by_position` would give it this answer, and no other call resembles it."""


class ReplayGuard:
    def __init__(self, running: set[Scope]) -> None:
        self.runs: list[Event] = []
        """The steps with which the earlier runs began."""
        self.answers: list[int] = []
        """The steps of all answers that they have stored."""
        self.last_action = 0
        """The number of the last successful checkpoint, question, subtask or suspension."""
        self.last_new_at = 0.0
        """The time of the latest thing in this run that no earlier run has had (ms since the epoch)."""
        self.doubts: dict[int, tuple[Event, Literal["reused", "reused-tools", "skipped", "refused"]]] = {}
        """Nothing new may begin while a stored answer is in doubt.

        - reused: a changed call has got it, and the handler has not yet come to what followed it.
        - reused-tools: likewise, with tool calls. Any step or question shows that the handler can run them.
        - skipped: a similar call was sent, and no call has asked for it since.
        - refused: a similar call was not sent, because it could have run the answer's tools again.
        """
        self.changes: dict[int, Change] = {}
        self.unmet: set[int] = set()
        """The stored steps, questions, subtasks and clean-ups that this run has not come to."""
        # By run: the number of its latest step that this run has met again.
        self._reached: dict[int, int] = {}
        # Likewise, while the handler had no other branch.
        self._left: dict[int, int] = {}
        self._furthest = 0
        self._running = running
        # The steps around the calls that are in `wait_for`.
        self._doubting: list[Scope] = []

    @property
    def doubted(self) -> Event | None:
        return next((event for event, _ in self.doubts.values()), None)

    def call_of(self, n: int) -> int:
        """Users count the LLM calls in a timeline from 1."""
        return self.answers.index(n) + 1

    def reach(self, n: int) -> None:
        """This run has met the stored checkpoint, question, subtask or suspension with this number."""
        run = self.run_of(n)
        self._reached[run] = max(self._reached.get(run, 0), n)
        self._furthest = max(self._furthest, n)
        self.unmet.discard(n)
        self.confirm(n)

    def confirm(self, n: float) -> None:
        """The reused answers before event `n` have led the handler where they first did."""
        self.doubts = {
            at: doubt for at, doubt in self.doubts.items() if not doubt[1].startswith("reused") or at > n
        }

    def has_passed(self, n: int) -> bool:
        """Only a step of the same run shows that. A later run may have inserted a step before this one."""
        return self._reached.get(self.run_of(n), 0) > n

    def leave(self, n: int) -> None:
        """The handler has the result of event `n`, and has no other branch."""
        if not self.has_left(n):
            self._left[self.run_of(n)] = n

    def has_left(self, n: int) -> bool:
        """Like `has_passed`, for all branches of the handler."""
        return self._left.get(self.run_of(n), 0) > n

    def has_action_ahead(self, n: int) -> bool:
        """Whether an action that followed this step is still to come."""
        return max(n, self._furthest) < self.last_action

    async def wait_for(self, find_open: Callable[[], Event | None]) -> Event | None:
        """Gives the handler's other branches the time to use the open steps. Returns one that is left."""
        began, busy_for, steps = time.monotonic(), 0.0, entered_scopes.get()
        self._doubting += steps
        try:
            while (event := find_open()) is not None:
                waited = time.monotonic() - began
                if any(not scope.waits and scope not in self._doubting for scope in self._running):
                    busy_for = waited
                # A branch can be overtaken only if this run has had something new.
                run_began = self.runs[self.run_of(event["n"])]["at"]
                timer = (event["at"] - run_began) / 1000 if self.last_new_at > event["at"] else 0
                if waited > _PATIENCE + min(max(timer, busy_for), _MOST_EXTRA_PATIENCE):
                    break
                await asyncio.sleep(HOP)
            return event
        finally:
            for scope in steps:
                self._doubting.remove(scope)

    def run_of(self, n: int) -> int:
        return bisect.bisect(self.runs, n, key=lambda run: run["n"]) - 1
