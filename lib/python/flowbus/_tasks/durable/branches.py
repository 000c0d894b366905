"""Knows whether a result has woken a branch of the handler, or a timer or I/O of its own. `Races` asks."""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import time
from collections.abc import Iterator

from .run import HOP, Run

# Silence for this long (s) makes an action late at once. After a stall, a timer overtakes the ticks.
_STALL = 0.1


@dataclasses.dataclass
class _Branch:
    """The code behind one step's result up to the next, with the tasks and threads that it has started."""

    active_at: float = dataclasses.field(default_factory=time.monotonic)
    """When it got its last result."""
    calls: int = 0
    """The open calls that it has made right after a result."""


_branch = contextvars.ContextVar[_Branch | None]("flowbus_branch", default=None)


def begin_branch() -> None:
    """The handler calls this when it has the result of a step."""
    _branch.set(_Branch())


class Branches:
    def __init__(self, run: Run) -> None:
        self._run, self._attempt = run, run.attempt
        self._first_branch = _Branch()
        self._ticks_left = 0
        self._active_at = 0.0
        """When the handler got its last result, or began the last action that followed from it."""

    def start(self) -> None:
        """The earlier runs have been read, so the handler begins now."""
        self._first_branch = _Branch()

    def note_prompt_action(self) -> None:
        self._active_at = time.monotonic()

    @property
    def has_new_result(self) -> bool:
        """The handler may not have had the time to act on its last result."""
        return self._ticks_left > 0

    def note_result(self) -> None:
        """The handler gets a result, on which it may act."""
        if self._ticks_left == 0:
            self._tick()
        self._ticks_left = 2
        self._active_at = self._own_branch.active_at = time.monotonic()

    @property
    def _own_branch(self) -> _Branch:
        return _branch.get() or self._first_branch

    @contextlib.contextmanager
    def call_of_branch(self) -> Iterator[None]:
        branch = self._own_branch
        counts = time.monotonic() - branch.active_at < _STALL
        branch.calls += counts
        try:
            yield
        finally:
            branch.calls -= counts

    @property
    def is_prompt(self) -> bool:
        """Whether a result has woken the caller. If it leaves a call open, only its own results count."""
        branch, now = self._own_branch, time.monotonic()
        has_left_call = branch.calls > 0 and now - branch.active_at >= _STALL
        return self._ticks_left > 0 and now - self._active_at < _STALL and not has_left_call

    def _tick(self) -> None:
        """A clock alone would also count the time for which the handler computes."""

        def count() -> None:
            self._ticks_left -= 1
            if self._ticks_left > 0:
                self._tick()

        def wait_for_handler() -> None:
            if self._attempt.ended is None:
                self._run.after_cycle(count)

        self._attempt.calls.line.loop.call_later(HOP, wait_for_handler)
