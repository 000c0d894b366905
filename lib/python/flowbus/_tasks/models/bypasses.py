"""Fails a task whose handler calls an LLM without `http_client`, if it would pay twice or pass a budget.

Agent frameworks do so if their model is a plain string. bypasses.ts in lib/client/ has the same rules.
"""

from __future__ import annotations

import contextvars
import dataclasses
import functools
import re
import sys
import weakref
from typing import Any, Literal

from ..._errors import FlowbusError
from ..._ground.threads import on_line, wait
from ..attempts.attempt import Attempt
from .spending import Spending

# A mistake would fail a sound task, so these are only the paths that no other kind of API has.
_LLM_PATH = re.compile(
    r"/(chat/completions|(v\d\w*|openai)/(completions|responses|embeddings)|(language|embedding)-model"
    r"|model/.+/(invoke|converse)[\w-]*)$|:(streamG|g)enerateContent$"
)
_FRAMEWORK = re.compile(r"^Agents/|(^| )ai(-sdk)?[/-]")

Caller = Literal["framework", "client"]


@dataclasses.dataclass
class _Watch:
    """One run of a handler. Its connections keep a copy of the context, so this must not keep the attempt."""

    attempt: weakref.ref[Attempt]
    refusal: FlowbusError | None = None


_watch = contextvars.ContextVar[_Watch | None]("flowbus_watch", default=None)


def watch_for_bypasses(attempt: Attempt) -> None:
    """Call it in the handler's context. Only a durable handler, and one under a budget, can lose by one."""
    if attempt.durable is None and "budget" not in attempt.record:
        return unwatch()
    for name in ("httpx", "httpx2"):
        if hasattr(httpx := sys.modules.get(name), "AsyncHTTPTransport"):
            _wrap_transports(httpx)
    _watch.set(_Watch(weakref.ref(attempt)))


def unwatch() -> None:
    """For the requests of `http_client`, and for a handler that has begun in the context of another."""
    _watch.set(None)


def caller_of(request: Any) -> Caller | None:
    """Takes a request of httpx. None if it calls no LLM."""
    path, headers = request.url.path, request.headers
    is_of_framework = _FRAMEWORK.search(headers.get("user-agent", "")) is not None
    is_call = (
        _LLM_PATH.search(path)
        or (is_of_framework and path.endswith("/responses"))
        or (path.endswith("/messages") and "anthropic-version" in headers)
    )
    if request.method != "POST" or not is_call:
        return None
    return "framework" if is_of_framework else "client"


@functools.cache
def _wrap_transports(httpx: Any) -> None:
    """httpx has hooks only for single clients, and the frameworks make their own."""
    send, send_async = httpx.HTTPTransport.handle_request, httpx.AsyncHTTPTransport.handle_async_request

    @functools.wraps(send)
    def handle_request(transport: Any, request: Any) -> Any:
        if (watch := _watch.get()) and (caller := caller_of(request)):
            wait(_admit(watch, caller, request.url.netloc.decode()))
        return send(transport, request)

    @functools.wraps(send_async)
    async def handle_async_request(transport: Any, request: Any) -> Any:
        if (watch := _watch.get()) and (caller := caller_of(request)):
            await _admit(watch, caller, request.url.netloc.decode())
        return await send_async(transport, request)

    httpx.HTTPTransport.handle_request = handle_request
    httpx.AsyncHTTPTransport.handle_async_request = handle_async_request


@on_line
async def _admit(watch: _Watch, caller: Caller, host: str) -> None:
    attempt = watch.attempt()
    if attempt and attempt.ended is None and (found := await _harm_of(attempt, caller)):
        watch.refusal = FlowbusError(
            "FETCH_BYPASSED",
            f"The handler calls an LLM at {host} without task.http_client(), so {found[0]}. Pass "
            "task.http_client() to the LLM client. In OpenAI Agents, make the model from that client, and "
            f"not from a string. Or else {found[1]}.",
        )
        attempt.has_external_failure = True
        attempt.fail(watch.refusal, watch.refusal)
    if watch.refusal:  # The client may try again, and a plain `def` may go on.
        raise watch.refusal.copy()


async def _harm_of(attempt: Attempt, caller: Caller) -> tuple[str, str] | None:
    """The harm of the call, and how to avoid it."""
    durable = attempt.durable
    is_in_step = durable is not None and bool(durable.around or durable.is_left_behind)
    if durable and not is_in_step:
        return "each replay would pay again", "make the call inside task.step()"
    # In a step, another client is the choice of the handler, unless a framework has made that choice.
    if attempt.has_checked_budget or (is_in_step and caller == "client"):
        return None
    if not await Spending(attempt).has_token_limit():
        return None
    return "its budget would not hold", "call task.check_budget() before it, and task.add_usage() after it"
