"""Which thread runs what.

All protocol state lives on the line's loop, which has a thread of its own. So that state needs no locks,
and heartbeats go on while user code blocks. The buses of a process share this loop. It never stops, so a
call that races with `close` still gets its answer. All threads are daemons, and cannot hold up the exit.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import functools
import inspect
import logging
import os
import queue
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar

from .._errors import FlowbusError, Suspended
from .checks import refuse
from .secrets import mask_traceback
from .unawaited import Calls, handler_calls

P = ParamSpec("P")
R = TypeVar("R")
W = TypeVar("W")
Loop = asyncio.AbstractEventLoop

log = logging.getLogger("flowbus")
log.addFilter(mask_traceback)

_IDLE_THREAD_LIFE = 10.0
# A result needs some cycles of a loop to pass through futures and `gather` to the code that awaits it.
_CYCLES = 10
_caller: contextvars.ContextVar[Loop | None] = contextvars.ContextVar("flowbus_caller", default=None)
_is_user_thread = contextvars.ContextVar("flowbus_is_user_thread", default=False)
_HANDLER_THREAD = "flowbus-handler"


class _Threads:
    """The threads of this process. Each starts at its first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loops: dict[str, Loop] = {}
        self._jobs: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._idle = threading.Semaphore(0)

    def loop(self, name: str) -> Loop:
        if name not in self._loops:
            with self._lock:
                if name not in self._loops:
                    self._loops[name] = loop = asyncio.new_event_loop()
                    threading.Thread(target=loop.run_forever, name=name, daemon=True).start()
        return self._loops[name]

    def run(self, job: Callable[[], None]) -> None:
        """Runs `job` at once in a thread. The caller bounds the number of its jobs."""
        if not self._idle.acquire(blocking=False):
            threading.Thread(target=self._work, name=_HANDLER_THREAD, daemon=True).start()
        self._jobs.put(job)

    def _work(self) -> None:
        while True:
            try:
                self._jobs.get(timeout=_IDLE_THREAD_LIFE)()
                self._idle.release()
            except queue.Empty:
                if self._idle.acquire(blocking=False):
                    return


_threads = _Threads()
if hasattr(os, "register_at_fork"):  # A child process inherits no threads.
    os.register_at_fork(after_in_child=lambda: _Threads.__init__(_threads))


def is_interactive() -> bool:
    """Whether this is a notebook or a prompt."""
    return hasattr(sys, "ps1")


def line_loop() -> Loop:
    return _threads.loop("flowbus")


def _running_loop() -> Loop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def caller_loop() -> Loop | None:
    """The loop of the user code that has made this call, also after the hop."""
    loop = _running_loop()
    return _caller.get() if loop is line_loop() else loop


def is_from_user_thread() -> bool:
    """Whether this call blocks a thread that the user's code has started, beside that of its handler."""
    return _is_user_thread.get()


def _submit(work: Coroutine[Any, Any, R]) -> concurrent.futures.Future[R]:
    token = _caller.set(None)
    thread_token = _is_user_thread.set(threading.current_thread().name != _HANDLER_THREAD)
    try:
        return asyncio.run_coroutine_threadsafe(work, line_loop())
    finally:
        _caller.reset(token)
        _is_user_thread.reset(thread_token)


async def _await_on_line(work: Coroutine[Any, Any, R], caller: Loop) -> R:
    """Like `run_coroutine_threadsafe` in `wrap_future`, without their locks and cycles of both loops."""
    line, ended = line_loop(), caller.create_future()
    started: list[asyncio.Task[R]] = []

    def start() -> None:
        _caller.set(caller)
        started.append(line.create_task(work))
        started[0].add_done_callback(report)

    def report(task: asyncio.Task[R]) -> None:
        if not task.cancelled():
            task.exception()  # The caller may be gone, so asyncio shall not log it.
        with contextlib.suppress(RuntimeError):  # The caller's loop has closed.
            caller.call_soon_threadsafe(lambda: None if ended.done() else ended.set_result(None))

    line.call_soon_threadsafe(start)
    try:
        await ended
    except asyncio.CancelledError:
        line.call_soon_threadsafe(lambda: started[0].cancel())
        raise
    return started[0].result()


def on_line(method: Callable[P, Coroutine[Any, Any, R]]) -> Callable[P, Coroutine[Any, Any, R]]:
    """Makes a coroutine function run on the line's loop. Cancellation and context variables follow it."""

    @functools.wraps(method)
    async def hop(on_await: Callable[[], object] | None, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if on_await is not None:
            on_await()
        loop = asyncio.get_running_loop()
        if loop is line_loop():
            return await method(*args, **kwargs)
        try:
            return await _await_on_line(method(*args, **kwargs), loop)
        except FlowbusError as error:
            if error.code == "TASK_SUSPENDED":  # No `except Exception` may take it for a failure.
                raise asyncio.CancelledError from None
            raise

    @functools.wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R]:
        if (calls := handler_calls.get()) is None:
            return hop(None, *args, **kwargs)
        key = object()
        work = hop(lambda: calls.unstarted.pop(key), *args, **kwargs)
        calls.watch(key, work, sys._getframe(1))
        return work

    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    return call


async def shielded(work: Coroutine[Any, Any, R]) -> R:
    """Like `asyncio.shield`, which since Python 3.14 logs the error that a cancelled caller has missed."""
    running = asyncio.create_task(work)
    running.add_done_callback(lambda _: running.cancelled() or running.exception())
    await asyncio.wait([running])
    return running.result()


def wait(work: Coroutine[Any, Any, R]) -> R:
    """Runs `work` on the line's loop, and blocks until its end. Ctrl-C cancels it."""
    if _running_loop() is line_loop():  # A log handler or a finalizer can run there.
        work.close()
        raise RuntimeError("A blocking call on the thread of flowbus would wait for itself.")
    future = _submit(work)
    try:
        # On Windows, Ctrl-C does not interrupt a wait without a time limit.
        while not concurrent.futures.wait([future], 0.25).done:
            pass
        return future.result()
    except FlowbusError as error:
        if error.code == "TASK_SUSPENDED":
            raise Suspended from None
        raise
    finally:
        future.cancel()


class Blocking(Generic[W]):
    """The blocking form of an object. It passes on the attributes that it does not define."""

    def __init__(self, inner: W) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_inner"), name)

    def __repr__(self) -> str:
        return repr(self._inner)


def blocking_as(
    wrap: Callable[[R], W], method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]
) -> Callable[Concatenate[Any, P], W]:
    """Derives a method of a `Blocking` from a coroutine method. `wrap` makes its result blocking too."""

    def call(self: Blocking[Any], /, *args: P.args, **kwargs: P.kwargs) -> W:
        return wrap(wait(method(self._inner, *args, **kwargs)))

    functools.update_wrapper(call, method)
    return call


def blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]],
) -> Callable[Concatenate[Any, P], R]:
    """Derives a method of a `Blocking` from a coroutine method."""
    return blocking_as(lambda result: result, method)


class Handler:
    """A function of the user. An `async def` runs on `loop`, and a plain `def` in a thread.

    Without `loop`, an `async def` runs on a spare loop. `Line.handler` chooses the loop.
    """

    def __init__(self, function: Callable[..., Any], loop: Loop | None, option: str = "The handler") -> None:
        if not callable(function):
            refuse(option, "a function", function)
        self.function = function
        self.is_async = any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))
        self._loop = loop

    def redefines(self, other: Handler) -> bool:
        """Whether this is a new `def` of the same name, as when a notebook runs a cell again."""
        new, old = inspect.unwrap(self.function), inspect.unwrap(other.function)
        return (
            inspect.isfunction(new)
            and inspect.isfunction(old)
            and (new.__module__, new.__qualname__) == (old.__module__, old.__qualname__)
            and new.__name__ != "<lambda>"
            and new.__code__ is not old.__code__  # The closures of one `def` share their code.
        )

    async def __call__(self, *args: Any) -> Any:
        """Await this on the line's loop. It raises only an `Exception`, unless it is cancelled itself.

        Cancelling it cancels an `async def`. It still waits for the function's end, because a thread cannot
        be stopped, and still takes up its place. A second cancel ends that wait.
        ABORTED says that others have cancelled the function, or that its loop has closed.
        """
        token = handler_calls.set(calls := Calls())
        try:
            result = await (self._on_loop if self.is_async else self._in_thread)(self.function, args)
            if inspect.isawaitable(work := result):  # A lambda may return a coroutine.
                result = await self._on_loop(lambda: work, ())
        finally:
            handler_calls.reset(token)
        if calls.dropped is not None:
            problem = f"The call at {calls.dropped} is never awaited, so it was not made."
            remedy = "In a plain def, pass it to asyncio.run(), or connect with flowbus.sync.connect()."
            raise FlowbusError("BAD_OPTION", problem if self.is_async else f"{problem} {remedy}")
        return result

    def after_cycle(self, then: Callable[[], object], cycles: int = _CYCLES) -> None:
        """Calls `then` on the line's loop once an `async def` could run. Other code may block its loop."""
        if self.is_async and cycles > 0:
            loop = self._loop or _threads.loop("flowbus-handlers")
            with contextlib.suppress(RuntimeError):
                if loop.is_running():
                    # Waking a loop takes two system calls, and a replay comes here for each result.
                    soon = loop.call_soon if loop is _running_loop() else loop.call_soon_threadsafe
                    soon(self.after_cycle, then, cycles - 1)
                    return
        line_loop().call_soon_threadsafe(then)

    async def _in_thread(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        ended = line_loop().create_future()
        context = contextvars.copy_context()

        def job() -> None:
            try:
                _report(ended, context.run(function, *args), None)
            except BaseException as error:
                _report(ended, None, error)

        _threads.run(job)
        return await _outcome(ended, lambda: None)

    async def _on_loop(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        ended = line_loop().create_future()
        loop = self._loop or _threads.loop("flowbus-handlers")
        started: list[asyncio.Task[None]] = []

        async def job() -> None:
            try:
                _report(ended, await function(*args), None)
            except BaseException as error:
                _report(ended, None, error)
                # Python raises the user's Ctrl-C in whatever the main thread runs.
                if isinstance(error, KeyboardInterrupt) and self._loop is not None:
                    raise

        def start() -> None:
            started.append(loop.create_task(job()))
            started[0].add_done_callback(check_cancelled)

        def check_cancelled(task: asyncio.Task[None]) -> None:
            # A task that is cancelled before its first step never enters `job`.
            if task.cancelled():
                _report(ended, None, _aborted())

        def cancel() -> None:
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(lambda: started[0].cancel())

        if loop.is_closed():
            raise _aborted()
        loop.call_soon_threadsafe(start)
        return await _outcome(ended, cancel)


def _aborted() -> FlowbusError:
    return FlowbusError("ABORTED", "The handler was cancelled, or its event loop has ended.")


def _report(ended: asyncio.Future[Any], result: object, error: BaseException | None) -> None:
    if isinstance(error, asyncio.CancelledError):
        error = _aborted()
    elif error is not None and (isinstance(error, StopIteration) or not isinstance(error, Exception)):
        # SystemExit would end the line's loop, and a coroutine cannot raise StopIteration.
        cause, error = error, RuntimeError(f"The handler raised {error!r}.")
        error.__cause__ = cause
    ended.get_loop().call_soon_threadsafe(lambda: None if ended.done() else ended.set_result((result, error)))


async def _outcome(ended: asyncio.Future[Any], cancel: Callable[[], None]) -> Any:
    try:
        result, error = await asyncio.shield(ended)
    except asyncio.CancelledError:
        cancel()
        await ended
        raise
    if error is not None:
        raise error
    return result
