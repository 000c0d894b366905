"""One HTTP request of a handler: it is replayed, or passes the budget and the quota and is recorded.

It runs on the line's loop, and reads the answer whether or not the caller does.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from dataclasses import dataclass
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.repeating import backoff
from ..._ground.secrets import masked
from ..._ground.threads import log
from ..._ground.trace import EndCall
from ..attempts.attempt import Attempt
from ..durable.checkpoints import as_unstorable, is_unstorable
from ..durable.scopes import Scope
from ..durable.stored_errors import restored_error, stored_error
from ..quotas import Quota, QuotaTicket
from .answer_parser import AnswerParser, Holding
from .bypasses import unwatch
from .dated_prompts import warn_if_dated
from .estimates import USUAL_OUTPUT
from .model_answers import AnswerStore, StoredCall
from .paid_request import PaidRequest
from .refusals import Reply, is_hopeless, refusal_for, retry_after
from .spending import Spending
from .stored_answer import BROKEN, head_of
from .stream_usage import asking_for_usage, without_usage_event

MOST_ANSWER = 32 * 1024 * 1024
"""A larger answer (bytes) is not stored. No more than this waits for the caller either."""
MOST_REFUSAL = 65_536
_TRIES = 6
# After a longer wait (s) for a quota, others may have spent the budget.
_RECHECK_BUDGET_AFTER = 0.1
# A stream that begins with an error becomes a refusal, which the quota and the vendor's client can handle.
# So the head waits for the model's first output, but only this long (s), because clients have timeouts.
_HEAD_PATIENCE = 2
# While a tool call is held back, the caller hears this often (s) that bytes arrive. Else its idle timeout
# would end the stream.
_HEARTBEAT = 0.5
_KEPT_HEADERS = ("x-should-retry", "location")
_EXTERNAL_FAILURES = (401, 402, 403, 408, 429)


@dataclass(frozen=True, eq=False)
class Route:
    """The parts that all calls of one client share."""

    attempt: Attempt
    spending: Spending
    answers: AnswerStore | None
    name: str | None
    quota: Quota | None
    by_position: bool
    keep_prompts: bool
    httpx: Any
    network: Any
    """The `AsyncClient` that really sends."""
    scopes: tuple[Scope, ...]
    """Those in which the client was made."""


class ModelCall:
    def __init__(self, route: Route, request: Any, paid: PaidRequest | None) -> None:
        self._route, self._request, self._attempt = route, request, route.attempt
        self._paid, self._model = paid, paid if paid and paid.api != "other" else None
        self._answers = route.answers if self._model else None
        # A replay skips a finished step, so only outside steps must the caller never see an unstored answer.
        self._must_store = bool(self._answers and self._attempt.durable and not self._attempt.durable.around)
        # It is sent in the place of the caller's request.
        self._asking = self._model and asking_for_usage(request, self._model)
        self._stored: StoredCall | None = None
        # What the caller may have read of an answer that is to be stored.
        self._given = bytearray()
        # The number of the step that holds its new answer.
        self._stored_in = 0
        self._head: tuple[int, Any] | None = None
        self._unread = bytearray()
        self._heard_at = 0.0
        self._error: Exception | None = None
        self._store_error: FlowbusError | None = None
        self._parser: AnswerParser | None = None
        self._usage: Event | None = None
        self._end_span: EndCall | None = None
        self._news, self._was_read = asyncio.Event(), asyncio.Event()
        self.running = self._attempt.calls.line.spawn(self._run())
        self.running.add_done_callback(lambda _: self._news.set())

    @property
    def _is_guarded(self) -> bool:
        return bool(self._paid or self._route.quota)

    @property
    def _is_open(self) -> bool:
        return self._stored is not None and self._stored.is_open and not self.running.done()

    @property
    def is_whole(self) -> bool:
        """All of the body has arrived."""
        return self.running.done() and not (self._error or self.running.cancelled())

    @property
    def is_read(self) -> bool:
        """Any thread may ask, and so save a hop to the line's loop."""
        return self.is_whole and not self._unread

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
        if self._is_open and self._attempt.durable:  # The handler may act on what it has read.
            self._attempt.durable.bookkeeping.include(self.running)
        self.running.cancel()
        await asyncio.wait([self.running])

    async def _more(self) -> bool:
        if not self.running.done():
            self._news.clear()
            return await self._attempt.watch(self._news.wait())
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
            self._attempt.has_external_failure |= self._is_guarded

    async def _give(self, part: bytes | bytearray) -> None:
        while len(self._unread) > MOST_ANSWER:
            self._was_read.clear()
            await self._was_read.wait()
        self._unread += part
        if part:
            self._heard_at = time.monotonic()
            self._given += part if self._is_open else b""
        self._news.set()

    async def _run(self) -> None:
        unwatch()
        try:
            if not await self._replay():
                await self._send()
        except Exception as error:
            self._attempt.has_external_failure |= self._is_guarded
            if isinstance(error, FlowbusError) and self._head is None and self._attempt.ended is None:
                refusal = refusal_for(error)
                if is_unstorable(error):  # The handler may act on it, and another answer might fit.
                    await self._put_failure(refusal)
                self._begin(*refusal)
            else:
                self._error = error
                await self._put_failure(raised=stored_error(error) | {"frames": []})
        except asyncio.CancelledError:
            await self._put_failure(is_aborted=True)
            raise
        finally:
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

    async def _put_failure(self, refusal: Reply | None = None, **failure: object) -> None:
        if self._answers and self._stored and self._stored.is_open:
            status, headers, body = refusal or (*(self._head or (BROKEN, {})), bytes(self._given))
            kept = {name: masked(headers[name]) for name in _KEPT_HEADERS if name in headers}
            kind = headers.get("content-type", "")
            await self._answers.put_failure(self._stored, kind, body, status=status, headers=kept, **failure)

    async def _replay(self) -> bool:
        durable, answers, request, route = self._attempt.durable, self._answers, self._request, self._route
        if durable is None or answers is None or self._model is None:
            return False
        self._stored = call = answers.open(request.url, self._model, route.name)
        if (
            found := await answers.replay(
                call, self._model, by_position=route.by_position, keep_prompts=route.keep_prompts
            )
        ) is None:
            if route.name is None and not durable.steps and not durable.has_read_clock:
                warn_if_dated(self._attempt.calls, request.content)
            if durable.begins_no_step:
                await durable.leave_at(call.name)
            return False
        origin, kind, body = found
        if origin.head and not origin.status:
            self._begin(*origin.head, body)
        elif origin.status != BROKEN:
            # A client that repeats a failed call need not wait.
            headers = {"retry-after-ms": "1", **(origin.headers or {})} if origin.status else {}
            self._begin(origin.status or 200, {"content-type": kind, **headers}, body)
        if origin.is_aborted and call.outcome:
            await answers.until_aborted(call.outcome)
        if origin.raised:
            raise restored_error(origin.raised)
        if origin.is_aborted or origin.status == BROKEN:
            raise route.httpx.ReadError("This call has broken off in an earlier run of the task.")
        return True

    async def _send(self) -> None:
        if (paid := self._paid) is None:
            return await self._try(0)
        usual = USUAL_OUTPUT if self._model else 0
        async with self._route.spending.reserve(paid.input + (paid.output_limit or usual)):
            await self._try(paid.input + paid.output_limit)

    async def _try(self, tokens: int) -> None:
        route, model, since = self._route, self._model, time.monotonic()
        name = self._stored.name if self._stored else None
        for tries in range(1, _TRIES + 1):
            async with contextlib.AsyncExitStack() as held:
                ticket = None
                if route.quota:
                    ticket = route.spending.ticket(route.quota, tokens, name, since)
                    await held.enter_async_context(ticket)
                    ticket.used(0)
                if self._is_guarded:
                    held.enter_context(route.spending.count(calling=1))
                    held.enter_context(route.spending.working())
                    if self._attempt.durable:
                        await self._attempt.durable.idleness.get_slot()
                if self._paid and time.monotonic() - since > _RECHECK_BUDGET_AFTER:
                    await route.spending.tokens_left()
                if ticket:
                    ticket.used(tokens)
                if model and self._end_span is None:
                    url, tracing = self._request.url, self._attempt.calls.line.tracing
                    self._end_span = tracing.model_call(model.model, model.format, url.host + url.path)
                began = time.monotonic()
                response = await route.network.send(self._asking or self._request, stream=True)
                held.push_async_callback(response.aclose)
                if not response.is_success and (model or (ticket and response.status_code == 429)):
                    refusal: Reply | None = await _read_refusal(response)
                else:
                    refusal = await self._receive(response, ticket, began)
                if ticket and (refusal or not response.is_success):
                    ticket.used(0)
                if refusal is None:
                    return None
                if not _pause(ticket, refusal, tries) or tries == _TRIES:
                    if self._is_open:  # The handler may act on the text, so every run gets the same.
                        text = masked(refusal.body.decode(errors="replace"))
                        await self._put_failure(refusal := refusal._replace(body=text.encode()))
                    return self._begin(*refusal)
                settling = held.pop_all()
            with route.spending.working():  # The task must not be suspended between two tries.
                await settling.aclose()

    async def _receive(self, response: Any, ticket: QuotaTicket | None, began: float) -> Reply | None:
        """Passes the response on, unless it is a stream that begins with a refusal."""
        if not self._paid or not response.is_success:
            self._begin(response.status_code, _decoded(response.headers) if self._paid else response.headers)
            async for part in response.aiter_bytes() if self._paid else response.stream:
                await self._give(part)
            return None

        def begin() -> None:
            if self._head is None:
                if (durable := self._attempt.durable) and self._model and not durable.steps:
                    durable.history.is_behind = False  # Followers have not had the text of a new answer.
                self._begin(response.status_code, _decoded(response.headers))

        holding: Holding = "unknown" if self._must_store else "tools" if self._answers else "nothing"
        self._parser = answer = AnswerParser(self._paid, response.headers, holding)
        # The head of a whole answer waits, so that a refusal can take its place if it cannot be stored.
        holds_head = self._must_store and not answer.is_stream
        patience = _HEAD_PATIENCE if answer.is_stream and self._model else 0
        timer = None if holds_head else asyncio.get_running_loop().call_later(patience, begin)
        body, given, has_ended, fits = bytearray(), 0, False, True
        self._heard_at = time.monotonic()
        parts = response.aiter_bytes()
        try:
            async for part in without_usage_event(parts, answer.counts.read) if self._asking else parts:
                answer.feed(part, MOST_ANSWER)
                if answer.is_refused and self._head is None:
                    self._unread, self._given = bytearray(), bytearray()
                    return answer.refusal
                if answer.has_begun:
                    begin()
                body += part
                fits = fits and len(body) <= MOST_ANSWER
                if not fits and self._is_open:
                    self._not_stored(FlowbusError("PAYLOAD_TOO_LARGE", f"It exceeds {MOST_ANSWER} bytes."))
                await self._give(body[given : answer.deliverable if fits else None])
                body, given = (body, answer.deliverable) if fits else (bytearray(), 0)
                if fits and time.monotonic() - self._heard_at > _HEARTBEAT:
                    await self._give(answer.heartbeat)
            answer.end()
            has_ended = True
        finally:
            if timer:
                timer.cancel()
            if self._head is not None or not answer.is_refused or has_ended:
                if not holds_head:
                    begin()
                is_whole = has_ended and fits and answer.error is None and not answer.is_broken
                await self._settle(answer, ticket, began, response, bytes(body) if is_whole else None)
        begin()
        if answer.error is not None:
            self._attempt.has_external_failure = True
        if answer.is_broken:
            await self._give(answer.error or b"")  # The vendor's client makes its own exception of it.
            raise self._route.httpx.RemoteProtocolError("The model's answer broke off. Repeat the call.")
        if self._stored_in and self._attempt.durable:
            await self._attempt.durable.stored(self._stored_in, is_slow=True)
        elif answer.error is not None:
            await self._put_failure(Reply(response.status_code, response.headers, bytes(body)))
        await self._give(body[given:])
        return None

    async def _settle(
        self,
        answer: AnswerParser,
        ticket: QuotaTicket | None,
        began: float,
        response: Any,
        body: bytes | None,
    ) -> None:
        """Counts the call, and stores its answer. `body` is None unless the answer is whole."""
        usage = answer.usage()
        if answer.refusal:
            _pause(ticket, answer.refusal, 1)
        if ticket:
            ticket.used(usage["input"] + usage["output"] - answer.counts.unmetered if usage else 0)
        if usage is None:
            return
        self._usage = usage = usage | {"ms": round((time.monotonic() - began) * 1000)}
        if self._stored and body is not None and not answer.is_known:
            self._stored.origin.head = head_of(response.status_code, _decoded(response.headers))
        await self._route.spending.report(self._record(response.headers.get("content-type", ""), body, usage))
        if self._store_error:
            self._not_stored(self._store_error)

    async def _record(self, kind: str, body: bytes | None, usage: Event) -> None:
        if self._answers and self._stored and body is not None:
            try:
                prompt = self._model.fields if self._model and self._route.keep_prompts else None
                self._stored_in = await self._answers.put(self._stored, kind, body, usage, prompt)
                return
            except FlowbusError as error:
                if error.code == "TASK_LOST":  # The handler must not act on this answer.
                    return self._attempt.stop(error)
                self._store_error = error
        await self._route.spending.send_usage(usage)

    def _not_stored(self, cause: FlowbusError) -> None:
        if self._stored:
            self._stored.is_open = self._must_store  # Then its failure is stored.
        problem = f"A model's answer cannot be stored. {cause.message}"
        if self._must_store:
            remedy = "Make the call inside task.step(), and return what you need of it."
            raise as_unstorable(FlowbusError(cause.code, f"{problem} {remedy}"))
        log.warning("%s Another run of %s would pay for it again.", problem, self._attempt)


async def _read_refusal(response: Any) -> Reply:
    body = b""
    async for part in response.aiter_bytes():
        if len(body := body + part) > MOST_REFUSAL:
            break
    return Reply(response.status_code, _decoded(response.headers), body)


def _pause(ticket: QuotaTicket | None, refusal: Reply, tries: int) -> bool:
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
