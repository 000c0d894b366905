"""Notices a call that a handler makes as a statement, without `await`. Python itself only warns of it."""

from __future__ import annotations

import contextvars
import inspect
import weakref
from collections.abc import Coroutine
from types import CodeType, FrameType
from typing import Any


class Calls:
    """The calls of one run of a handler."""

    def __init__(self) -> None:
        self.dropped: str | None = None
        """The file and the line of a call that was dropped."""
        self.unstarted: dict[object, weakref.ref[Any]] = {}
        """Remove the key of a call when it starts."""

    def watch(self, key: object, call: Coroutine[Any, Any, Any], caller: FrameType | None) -> None:
        """A call that ends in another line was passed on, and may have been cancelled before its start."""
        place = _place_of(caller)

        def on_end(_: object) -> None:
            self.unstarted.pop(key, None)
            frame = inspect.currentframe()
            if place and _place_of(frame and frame.f_back) == place:
                self.dropped = f"{place[0].co_filename}:{place[1]}"

        self.unstarted[key] = weakref.ref(call, on_end)


def _place_of(frame: FrameType | None) -> tuple[CodeType, int] | None:
    return None if frame is None else (frame.f_code, frame.f_lineno)


handler_calls = contextvars.ContextVar[Calls | None]("flowbus_handler_calls", default=None)
