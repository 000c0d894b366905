"""Lets the pieces of one worker go no faster than their home takes them.

Pieces get no answer, so a read follows some of them on their way. While too many are unconfirmed, text waits
in its task, where it merges into one piece. All of it runs on the line's loop.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from collections.abc import Callable

from ..._errors import FlowbusError
from ..base.task_calls import TaskCalls

# The most pieces that may be unconfirmed, and the pieces from one read to the next.
_WINDOW = 1024
_PER_READ = 256
# A read that keeps failing for this long (s) counts as an answer. Its pieces are gone.
_PATIENCE = 1.0


class PieceWindow:
    def __init__(self, calls: TaskCalls) -> None:
        self._calls = calls
        # A task has at most one place here.
        self._waiting: OrderedDict[Callable[[], object], None] = OrderedDict()
        self._sent = self._confirmed = 0

    def when_open(self, send: Callable[[], object]) -> None:
        """Calls `send` once a piece may go, but not in this cycle of the loop."""
        if not self._waiting:
            self._calls.line.loop.call_soon(self._send_waiting)
        self._waiting[send] = None

    def forget(self, send: Callable[[], object]) -> None:
        self._waiting.pop(send, None)

    def sent(self, task: str) -> None:
        """Call this after each piece. `task` is the address of its task."""
        self._sent += 1
        if self._sent % _PER_READ == 0:
            self._calls.line.spawn(self._confirm(task, self._sent))

    async def _confirm(self, task: str, sent: int) -> None:
        with contextlib.suppress(FlowbusError):
            read = {"op": "read", "task": task, "after": 2**53 - 1, "only": []}
            await self._calls.call(read, patience=_PATIENCE)
        self._confirmed = max(self._confirmed, sent)
        self._send_waiting()

    def _send_waiting(self) -> None:
        while self._waiting and self._sent - self._confirmed < _WINDOW:
            self._waiting.popitem(last=False)[0]()
