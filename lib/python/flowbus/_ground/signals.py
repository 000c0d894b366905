"""Tells each bus that serves about SIGTERM and SIGINT."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from .threads import is_interactive

# A launcher such as `uv run` passes on a signal that its child got too. Signals this close (s) count as one.
_DUPLICATE_WINDOW = 0.5

_stops: list[Callable[[], object]] = []
_previous: dict[int, Any] = {}


def _restore() -> None:
    while _previous:
        signal.signal(*_previous.popitem())


def _forget() -> None:
    _stops.clear()
    _restore()


# Otherwise `terminate()` would not end a process that a handler has forked.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget)


def _exit(number: int, _: object) -> None:
    # The system's default would not do: it ignores signals to the first process of a container.
    os._exit(128 + number)


def _on_signal(*_: object) -> None:
    first = time.monotonic()

    def on_second(number: int, frame: object) -> None:
        if time.monotonic() - first > _DUPLICATE_WINDOW:
            # KeyboardInterrupt would not do for a program, because `asyncio.run` then waits for its threads.
            # But a notebook or a prompt must outlive the call.
            previous = _previous.get(number)
            (previous if is_interactive() and callable(previous) else _exit)(number, frame)

    for number in _previous:
        signal.signal(number, on_second)
    for stop in _stops:
        stop()


@contextlib.contextmanager
def at_first_signal(stop: Callable[[], object]) -> Iterator[None]:
    """Python gives signals only to the main thread, so this does nothing in another one.

    Unlike `loop.add_signal_handler`, it works on Windows, and while a handler blocks the loop.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    _stops.append(stop)
    for number in (signal.SIGTERM, signal.SIGINT):
        if number not in _previous:
            _previous[number] = signal.signal(number, _on_signal) or signal.SIG_DFL
    try:
        yield
    finally:
        _stops[:] = [other for other in _stops if other is not stop]
        if not _stops:
            _restore()
