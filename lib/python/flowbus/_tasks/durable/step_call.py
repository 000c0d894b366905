"""The part of a step that runs where the handler does: on its loop, or in its thread."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
import inspect
import threading
import time
from collections.abc import Callable
from typing import Any

from ..._errors import FlowbusError
from ..._ground.threads import line_loop, wait
from .branches import begin_branch
from .checkpoints import encode_value
from .step_run import StepRun

_HAS_BLOCKED = "Its function blocked the event loop. Use task.step(name, asyncio.to_thread, function)."


async def run_step(run: StepRun, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    try:
        stored = await run.begin()
        while stored is None:
            has_returned = False
            try:
                with run.entered(), run.span():
                    began = time.monotonic()
                    value = run.call(function, args)
                    if inspect.isawaitable(value):
                        value = await (value if run.timeout is None else _await_in_time(run, value))
                    elif run.timeout is not None and time.monotonic() - began > run.timeout:
                        raise FlowbusError("TIMEOUT", f"{run.expire().message} {_HAS_BLOCKED}")
                has_returned = True
                stored = await run.succeeded(encode_value(run.name, value))
            except Exception as error:
                stored = await run.failed(error, is_final=has_returned)
    except asyncio.CancelledError:
        line_loop().call_soon_threadsafe(run.note_cancel)
        raise
    finally:
        line_loop().call_soon_threadsafe(run.close)
    begin_branch()
    return run.decode(stored)


def run_blocking_step(run: StepRun, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    try:
        stored = wait(run.begin())
        while stored is None:
            has_returned = False
            try:
                with run.entered(), run.span():
                    is_timed = run.timeout is not None
                    value = _call_in_time(run, function, args) if is_timed else run.call(function, args)
                has_returned = True
                stored = wait(run.succeeded(encode_value(run.name, value)))
            except Exception as error:
                stored = wait(run.failed(error, is_final=has_returned))
    finally:
        line_loop().call_soon_threadsafe(run.close)
    begin_branch()
    return run.decode(stored)


async def _await_in_time(run: StepRun, work: Any) -> Any:
    """Unlike `wait_for`, this does not wait for a function that ignores its cancellation."""
    running = asyncio.ensure_future(work)
    running.add_done_callback(lambda _: running.cancelled() or running.exception())
    try:
        if not (await asyncio.wait([running], timeout=run.timeout))[0]:
            raise run.expire()
        return running.result()
    finally:
        running.cancel()


def _call_in_time(run: StepRun, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    """Nothing can end a thread. But the function begins no further step, and nobody gets its result."""
    running: concurrent.futures.Future[Any] = concurrent.futures.Future()

    def job() -> None:
        try:
            running.set_result(run.call(function, args))
        except BaseException as error:
            running.set_exception(error)

    threading.Thread(target=contextvars.copy_context().run, args=[job], name=run.name, daemon=True).start()
    if not concurrent.futures.wait([running], run.timeout).done:
        raise run.expire()
    return running.result()
