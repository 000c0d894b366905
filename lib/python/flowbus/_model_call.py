"""One HTTP request of a handler: it is replayed, or passes the budget and the quota and is recorded.

It runs on the line's loop, and reads the answer whether or not the caller does.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import math
import time
from dataclasses import dataclass
from typing import Any

from ._attempt import Attempt
from ._content import dumps
from ._errors import FlowbusError
from ._line import Event
from ._model_answers import AnswerStore
from ._model_formats import (
    AnswerParser,
    ModelRequest,
    framing_of,
    has_model_path,
    is_hopeless,
    looks_like_model_call,
    model_request,
    retry_after,
)
from ._quotas import Quota, QuotaTicket
from ._repeating import backoff
from ._spending import Spending
from ._stored_answer import BROKEN
from ._stream_errors import Refusal
from ._threads import log
from ._trace import EndCall

# A larger answer (bytes) is not stored. No more than this waits for the caller either.
_MOST_ANSWER = 32 * 1024 * 1024
_MOST_REFUSAL = 65_536
_TRIES = 6
# A request without a limit of output tokens reserves this many of a budget.
_USUAL_OUTPUT = 2000
# After a longer wait (s) for a quota, others may have spent the budget.
_RECHECK_BUDGET_AFTER = 0.1
# A stream that begins with an error becomes a refusal, which the quota and the vendor's client can handle.
# So the head waits for the model's first output, but only this long (s), because clients have timeouts.
_HEAD_PATIENCE = 2
# While a tool call is held back, the caller hears this often (s) that bytes arrive. Else its idle timeout
# would end the stream.
_HEARTBEAT = 0.5
_EXTERNAL_FAILURES = (401, 402, 403, 408, 429)
_STATUS = {"BUDGET_SPENT": 402, "REPLAY_DIVERGED": 422}


@dataclass(frozen=True)
class Route:
    """The parts that all calls of one client share."""

    attempt: Attempt
    spending: Spending
    answers: AnswerStore | None
    quota: Quota | None
    by_position: bool
    keep_prompts: bool
    httpx: Any
    network: Any
    """The `AsyncClient` that really sends."""


class ModelCall:
    def __init__(self, route: Route, request: Any) -> None:
        self._route, self._request, self._attempt = route, request, route.attempt
        self._answers = route.answers if has_model_path(request.method, request.url.path) else None
        self._name = ""
        # The status of an outage that the call has met, or `BROKEN`.
        self._outage = 0
        # The number of the step that holds its new answer.
        self._stored_in = 0
        self._is_answered = False
        self._head: tuple[int, Any] | None = None
        self._unread = bytearray()
        self._heard_at = 0.0
        self._error: Exception | None = None
        self._parser: AnswerParser | None = None
        self._usage: Event | None = None
        self._end_span: EndCall | None = None
        self._news, self._was_read = asyncio.Event(), asyncio.Event()
        self.running = self._attempt.calls.line.spawn(self._run())
        self.running.add_done_callback(lambda _: self._news.set())

    @functools.cached_property
    def _model(self) -> ModelRequest | None:
        """The first use parses the body, which a replay can do without."""
        request = self._request
        return model_request(
            request.method, request.url.path, request.content, request.url.params.get("alt", "")
        )

    @property
    def _is_guarded(self) -> bool:
        return bool(self._model or self._route.quota)

    async def head(self) -> tuple[int, Any]:
        """The status and the headers."""
        while self._head is None:
            await self._more()
        return self._head

    async def read(self) -> bytes:
        """The next part of the body. It is empty at the end."""
        while not self._unread and await self._more():
            pass
        part, self._unread = bytes(self._unread), bytearray()
        self._was_read.set()
        return part

    async def close(self) -> None:
        self.running.cancel()
        await asyncio.wait([self.running])

    async def _more(self) -> bool:
        if not self.running.done():
            self._news.clear()
            return await self._news.wait()
        if self.running.cancelled():
            raise (self._attempt.ended or FlowbusError("ABORTED", "The response was closed.")).copy()
        if self._error is not None:
            raise self._error
        return False

    def _begin(self, status: int, headers: Any, body: bytes = b"") -> None:
        self._head = status, headers
        self._unread += body
        self._news.set()
        if status in _EXTERNAL_FAILURES or status >= 500:
            self._outage = status
            self._attempt.has_external_failure |= self._is_guarded

    def _refuse(self, status: int, error: Event) -> None:
        """A vendor's client would retry an exception, and then report a connection error."""
        headers = {"content-type": "application/json", "x-should-retry": "false"}
        self._begin(status, headers, dumps({"error": error}))

    async def _give(self, part: bytes | bytearray) -> None:
        while len(self._unread) > _MOST_ANSWER:
            self._was_read.clear()
            await self._was_read.wait()
        self._unread += part
        if part:
            self._heard_at = time.monotonic()
        self._news.set()

    async def _run(self) -> None:
        try:
            if not await self._replay():
                await self._send()
        except Exception as error:
            self._attempt.has_external_failure |= self._is_guarded
            if isinstance(error, FlowbusError) and self._head is None and self._attempt.ended is None:
                fields = {"type": error.code.lower(), "code": error.code, "message": error.message}
                self._refuse(_STATUS.get(error.code, 403), fields)
                self._outage = 0
            else:
                self._error, self._outage = error, BROKEN
        except asyncio.CancelledError:
            if self._head is None:  # The client has given up, as after its timeout.
                self._outage = BROKEN
            raise
        finally:
            if self._answers and not self._is_answered:
                self._answers.failed(self._name, self._outage)
            if self._end_span:
                self._end_span(self._usage, self._failure(), self._parser.model if self._parser else None)

    def _failure(self) -> Exception | str | None:
        if self._error is not None:
            return self._error
        if self._head is None:
            return self._attempt.ended or "The call was cancelled before the model answered."
        if self._head[0] >= 400:
            return f"The model has answered with the status {self._head[0]}."
        reported = self._parser.error if self._parser else None
        return reported[:500].decode(errors="replace") if reported else None

    async def _replay(self) -> bool:
        durable, url, answers = self._attempt.durable, self._request.url, self._answers
        if durable is None or answers is None:
            return False
        # Other query parameters may hold a key.
        target = f"{url.scheme}://{url.netloc.decode()}{url.path} {url.params.get('alt', '')}\n"
        self._name = answers.take_name(target.encode() + self._request.content)
        stored: tuple[str, bytes] | int | None = await answers.replay(self._name, lambda: self._model)
        if stored is None and self._model is not None:
            stored = await answers.replay_changed(
                self._name, self._model, by_position=self._route.by_position
            )
        if isinstance(stored, tuple):
            self._is_answered = True
            self._begin(200, {"content-type": stored[0]}, stored[1])
        elif stored is not None:
            message = (
                "This call failed in an earlier run of the task, and the handler went on without its answer."
            )
            if stored == BROKEN:
                raise self._route.httpx.ConnectError(message)
            self._refuse(stored, {"type": "replayed_error", "message": message})
        elif self._model is None:
            self._answers, self._name = None, ""
        elif durable.begins_no_step:
            await durable.leave_at(self._name)
        return stored is not None

    async def _send(self) -> None:
        if self._model is None:
            if looks_like_model_call(self._request.method, self._request.url.path, self._request.content):
                self._warn_uncounted()
            return await self._try(0)
        async with self._route.spending.reserve(
            self._model.input + (self._model.output_limit or _USUAL_OUTPUT)
        ):
            await self._try(self._model.input + self._model.output_limit)

    def _warn_uncounted(self) -> None:
        url = self._request.url  # The rest of its path may hold a key.
        self._route.spending.warn_uncounted(
            f"{url.scheme}://{url.netloc.decode()}/…/{url.path.split('/')[-1]}"
        )

    async def _try(self, tokens: int) -> None:
        route, model, since = self._route, self._model, time.monotonic()
        for tries in range(1, _TRIES + 1):
            async with contextlib.AsyncExitStack() as held:
                ticket = None
                if route.quota:
                    ticket = route.spending.ticket(route.quota, tokens, self._name or None, since)
                    await held.enter_async_context(ticket)
                    ticket.used(0)
                if self._is_guarded:
                    held.enter_context(route.spending.count(calling=1))
                    held.enter_context(route.spending.working())
                    if self._attempt.durable:
                        await self._attempt.durable.idleness.get_slot()
                if model and time.monotonic() - since > _RECHECK_BUDGET_AFTER:
                    await route.spending.check_budget()
                if ticket:
                    ticket.used(tokens)
                if model and self._end_span is None:
                    url, tracing = self._request.url, self._attempt.calls.line.tracing
                    self._end_span = tracing.model_call(model.model, model.format, url.host + url.path)
                began = time.monotonic()
                response = await route.network.send(self._request, stream=True)
                held.push_async_callback(response.aclose)
                if response.is_error and (model or (ticket and response.status_code == 429)):
                    refusal: Refusal | None = await _read_refusal(response)
                else:
                    refusal = await self._receive(response, ticket, began)
                if ticket and (refusal or not response.is_success):
                    ticket.used(0)
                if refusal is None:
                    return None
                if not _pause(ticket, refusal, tries) or tries == _TRIES:
                    return self._begin(*refusal)
                settling = held.pop_all()
            with route.spending.working():  # The task must not be suspended between two tries.
                await settling.aclose()

    async def _receive(self, response: Any, ticket: QuotaTicket | None, began: float) -> Refusal | None:
        """Passes the response on, unless it is a stream that begins with a refusal."""
        kind = response.headers.get("content-type", "")
        framing = framing_of(kind)
        if not self._model or not response.is_success or framing is None:
            if self._model and response.is_success:
                self._warn_uncounted()
            self._begin(response.status_code, response.headers)
            async for part in response.stream:
                await self._give(part)
            return None

        def begin() -> None:
            if self._head is None:
                if self._answers:
                    self._answers.began()
                self._begin(response.status_code, _decoded(response.headers))

        self._parser = answer = AnswerParser(self._model, framing, holds_tools=bool(self._answers))
        timer = asyncio.get_running_loop().call_later(_HEAD_PATIENCE if answer.is_stream else 0, begin)
        body, given, has_ended, fits = bytearray(), 0, False, True
        self._heard_at = time.monotonic()
        try:
            async for part in response.aiter_bytes():
                answer.feed(part, _MOST_ANSWER)
                if answer.is_refused and self._head is None:
                    self._unread.clear()
                    return answer.refusal
                if answer.has_begun:
                    begin()
                body += part
                fits = fits and len(body) <= _MOST_ANSWER
                await self._give(body[given : answer.deliverable if fits else None])
                body, given = (body, answer.deliverable) if fits else (bytearray(), 0)
                if fits and time.monotonic() - self._heard_at > _HEARTBEAT:
                    await self._give(answer.heartbeat)
            answer.end()
            has_ended = True
        finally:
            timer.cancel()
            if self._head is not None or not answer.is_refused or has_ended:
                begin()
                self._is_answered = has_ended and fits and answer.is_whole
                if answer.refusal:
                    _pause(ticket, answer.refusal, 1)
                if answer.is_refused:
                    if ticket:
                        ticket.used(0)
                elif answer.is_known or not has_ended or not fits:
                    self._usage = usage = answer.usage() | {"ms": round((time.monotonic() - began) * 1000)}
                    if ticket:
                        ticket.used(usage["input"] + usage["output"] - answer.counts.cache_reads)
                    await self._route.spending.report(self._record(kind, body, usage))
                elif answer.error is None:
                    self._warn_uncounted()
        if self._answers and not fits:
            log.warning("An answer for %s is too large to store, so a replay pays again.", self._attempt)
        if answer.error is not None:
            self._attempt.has_external_failure, self._outage = True, BROKEN
        if answer.is_broken:
            await self._give(answer.error or b"")  # The vendor's client makes its own exception of it.
            raise self._route.httpx.RemoteProtocolError("The model's answer broke off. Repeat the call.")
        if self._stored_in and self._attempt.durable:
            await self._attempt.durable.stored(self._stored_in, is_slow=True)
        await self._give(body[given:])
        return None

    async def _record(self, kind: str, body: bytearray, usage: Event) -> None:
        if self._answers and self._is_answered:
            prompt = self._model.fields if self._model and self._route.keep_prompts else None
            try:
                self._stored_in = await self._answers.store(self._name, kind, bytes(body), usage, prompt)
                return
            except FlowbusError as error:
                if error.code == "TASK_LOST":  # The handler must not act on this answer.
                    return self._attempt.stop(error)
                log.warning(
                    "An answer for %s is not stored, so a replay pays again. %s", self._attempt, error
                )
        await self._route.spending.send_usage(usage)


async def _read_refusal(response: Any) -> Refusal:
    body = b""
    async for part in response.aiter_bytes():
        if len(body := body + part) > _MOST_REFUSAL:
            break
    return Refusal(response.status_code, _decoded(response.headers), body)


def _pause(ticket: QuotaTicket | None, refusal: Refusal, tries: int) -> bool:
    """Pauses the quota if a wait can cure the refusal, and returns whether it has."""
    if ticket is None or refusal.status != 429 or is_hopeless(refusal.headers, refusal.body):
        return False
    seconds = retry_after(refusal.headers, refusal.body)
    ticket.pause(backoff(tries - 1, 1, math.inf) if seconds is None else seconds)
    return True


def _decoded(headers: Any) -> Any:
    """The headers for a body that is no longer compressed."""
    headers = headers.copy()
    for name in ("content-encoding", "content-length"):
        headers.pop(name, None)
    return headers
