"""One subscription: its queue, and the handler or the loop that reads it."""

from __future__ import annotations

import asyncio
import contextlib
import enum
import functools
import math
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, replace
from typing import Protocol

from .._connection.directory import Directory
from .._connection.line import Event, Line
from .._errors import FlowbusError, describe
from .._ground import checks as check
from .._ground.content import Content, decode
from .._ground.repeating import is_outage
from .._ground.schemas import Capability
from .._ground.secrets import masked
from .._ground.threads import Blocking, Handler, blocking, blocking_as, is_interactive, log, on_line, wait
from .._ground.trace import address_of, traceparent
from .._mailboxes import Consumer, Consumers, Job
from .._payloads import is_large, receive, skip
from .messages import BlockingMessage, Message, refuse_request
from .replay import Seen

# The connection must go on reading its pongs and answers, so a slow reader cannot hold the publishers.
# Its oldest live messages are dropped beyond this many bytes.
_MOST_BYTES = 64 << 20
_OVERHEAD = 1024
# Measuring takes time, so the first messages of a queue are not measured.
_UNMEASURED = 64


class Inbox(enum.Enum):
    INBOX = "the inbox"


INBOX = Inbox.INBOX
"""As the source of a subscription: the messages and requests that are sent to this agent."""


@dataclass(frozen=True)
class Plan:
    """The checked arguments of `Bus.subscribe`."""

    source: str | Capability | Inbox
    handler: Handler | None
    concurrency: int
    max_waiting: float
    replay: Event | None
    mailbox: Event | None
    mailbox_options: Event
    prefetch: int


class Arrival:
    """A message on its way to its readers. A large payload stays in the broker until one of them wants it."""

    def __init__(self, line: Line, event: Event, readers: int, job: Job | None = None) -> None:
        self.event, self.job = event, job
        self._line, self._readers = line, readers
        self._load: asyncio.Task[Content | FlowbusError] | None = None

    @functools.cached_property
    def size(self) -> int:
        return len(str(self.event))

    async def content(self) -> Content | FlowbusError:
        if not is_large(self.event):
            return decode(self.event)
        self._line.check_open()
        self._load = self._load or self._line.spawn(self._fetch())
        await asyncio.wait([self._load])
        self._line.check_open()
        return self._load.result()

    async def _fetch(self) -> Content | FlowbusError:
        try:
            return await receive(self._line, self.event)
        except FlowbusError as error:
            if self.job is None:
                skip(self._line, self.event)
            return error

    def drop(self) -> None:
        self._readers -= 1
        if self.job is not None:
            self.job.release()
        elif self._readers <= 0 and self._load is None:
            skip(self._line, self.event)


class Owner(Protocol):
    """What a subscription uses of the `Subscriptions` of its bus."""

    line: Line
    consumers: Consumers
    directory: Directory
    all: list[Subscription]

    def stop_live(self, subscription: Subscription) -> None: ...


class Subscription:
    """What `Bus.subscribe` returns. Without a handler, read it with `async for` or `next`."""

    def __init__(self, owner: Owner, plan: Plan, on_failed: Callable[[FlowbusError], object]) -> None:
        self.missed = 0
        """The live messages that this bus has received and lost, mostly because the reader was too slow."""
        self._owner, self._line, self._plan = owner, owner.line, plan
        self._name = INBOX.value if plan.source is INBOX else str(plan.source)
        self._seen = Seen(plan.replay)
        self._waiting: deque[tuple[Arrival, int]] = deque()
        self._bytes = 0
        self._running = 0
        self._changed = asyncio.Event()
        self._consumer: Consumer | None = None
        self._has_claim = False
        self._on_failed = on_failed
        self._is_known = False
        self._ended: FlowbusError | None = None
        self._warned_at = -math.inf

    async def _start(self) -> None:
        plan, owner = self._plan, self._owner
        try:
            if isinstance(plan.source, Capability):
                self._has_claim = await owner.directory.claim(plan.source.name)
            if plan.mailbox is not None and self._ended is None:
                self._consumer = owner.consumers.consume(
                    plan.mailbox, plan.mailbox_options, plan.prefetch, self._on_job, self._fail
                )
                await self._consumer.ready()
        except FlowbusError as error:
            self._fail(error)

    def _on_job(self, job: Job) -> None:
        self._add(Arrival(self._line, job.event, 1, job))

    def _add(self, arrival: Arrival) -> None:
        size = _OVERHEAD + (arrival.size if len(self._waiting) >= _UNMEASURED else 0)
        self._waiting.append((arrival, size))
        self._bytes += size
        while self._bytes > _MOST_BYTES or len(self._waiting) > self._plan.max_waiting:
            # The prefetch bounds the jobs.
            index = next((i for i, (each, _) in enumerate(self._waiting) if each.job is None), None)
            if index is None:
                break
            oldest, size = self._waiting[index]
            del self._waiting[index]
            self._bytes -= size
            oldest.drop()
            self._miss(oldest, "Its reader is too slow. Raise concurrency, or use a group.")
        self._changed.set()

    def _miss(self, arrival: Arrival, reason: str) -> None:
        self.missed += 1
        if self._plan.source is INBOX:
            refuse_request(self._line, arrival.event, f"The request was dropped. {reason}")
        if self._line.loop.time() - self._warned_at >= 10:
            self._warned_at = self._line.loop.time()
            log.warning(
                "The subscription to %s loses messages, %d so far. %s", self._name, self.missed, reason
            )

    async def _until(self, condition: Callable[[], object]) -> None:
        while not condition():
            self._changed.clear()
            await self._changed.wait()

    async def _take(self, taken: list[Arrival]) -> Message | None:
        """Returns None at the end. `taken` holds the arrival, so that a caller who gives up can return it."""
        while True:
            taken.clear()
            await self._until(lambda: self._waiting or self._ended)
            if not self._waiting:
                return None
            arrival, size = self._waiting.popleft()
            self._bytes -= size
            self._changed.set()
            taken.append(arrival)
            job = arrival.job
            if job is not None and job.is_lost:
                job.forget()
                continue
            self._running += 1
            try:
                content = await arrival.content()
            finally:
                self._finish()
            if isinstance(content, Content):
                return Message(self._line, arrival.event, content, job)
            if job is None:
                self._miss(arrival, str(content))
            elif is_outage(content):
                job.release()
            else:
                log.error("A job of %s becomes a dead letter. %s", self._name, content)
                job.nack(str(content), retry=False)

    def _give_back(self, taken: list[Arrival]) -> None:
        if taken and self._ended is None:
            self._waiting.appendleft((taken.pop(), 0))
            self._changed.set()
        elif taken:
            taken.pop().drop()

    def _finish(self) -> None:
        self._running -= 1
        self._changed.set()

    def _is_redefined_by(self, plan: Plan) -> bool:
        """Whether only the handler is new. A script may have two of one name for the same live messages."""
        old, new = self._plan.handler, plan.handler
        if not (old and new and new.redefines(old)) or self._ended is not None:
            return False
        return replace(plan, handler=old) == self._plan and (plan.mailbox is not None or is_interactive())

    async def _dispatch(self) -> None:
        while (message := await self._take([])) is not None and (handler := self._plan.handler):
            self._running += 1
            self._line.spawn(self._handle(handler, message))
            await self._until(lambda: self._running < self._plan.concurrency)

    @functools.cached_property
    def _pattern(self) -> str:
        source = self._plan.source
        if isinstance(source, str):
            return source
        return address_of(self._line.agent_id if isinstance(source, Inbox) else source)

    async def _handle(self, handler: Handler, message: Message) -> None:
        traceparent.set(message.traceparent)
        job = message._job
        try:
            with self._line.tracing.handling(self._pattern, (self._plan.mailbox or {}).get("group"), message):
                result = await handler(message if handler.is_async else BlockingMessage(message))
            # One of many subscribers may have nothing to say, but an agent that is asked must answer.
            has_answer = result is not None or self._plan.source is INBOX
            is_done = job is None or not job.is_given_up
            if message.is_request and has_answer and is_done and not message._has_replied:
                await self._answer(message, result)
            if job is not None:
                job.finish()
        except Exception as error:
            if self._line.ended is None:
                log.exception("The handler of %s failed with a message from %s.", self._name, message.sender)
                if not message._has_replied:
                    text, keys = masked(describe(error)), self._line.keys
                    refuse_request(
                        self._line, message._event, keys.encrypt_message(text) if keys.hides(error) else text
                    )
                if job is not None:
                    await message.nack(error)
        finally:
            self._finish()

    async def _answer(self, message: Message, result: object) -> None:
        try:
            await message.reply(result)
        except FlowbusError as error:
            if error.code not in ("UNKNOWN_AGENT", "DISCONNECTED"):
                raise
            log.warning("A reply may not have reached %s. %s", message.sender, error)

    def _end(self, error: FlowbusError | None = None, *, keeps_live: bool = False) -> None:
        """Takes no more messages. With `keeps_live`, the reader still gets the live ones that wait."""
        waiting, self._waiting = self._waiting, deque()
        is_first, self._ended = self._ended is None, self._ended or error or _unsubscribed()
        if self._consumer is not None:
            self._consumer.want(0)
        for arrival, size in waiting:
            if keeps_live and arrival.job is None:
                self._waiting.append((arrival, size))
                continue
            arrival.drop()
            if self._plan.source is INBOX:
                refuse_request(
                    self._line, arrival.event, "The agent takes no more requests.", is_leaving=True
                )
        self._changed.set()
        if is_first and self._line.ended is None:
            self._owner.stop_live(self)
            self._leaving = self._line.spawn(self._leave())

    async def _leave(self) -> None:
        """Leaving a mailbox gives its jobs to others, so it waits for the running ones."""
        await self._until(lambda: not self._running and not (self._plan.handler and self._waiting))
        self._owner.all.remove(self)
        if self._consumer is not None:
            self._consumer.leave()
        if self._has_claim and isinstance(self._plan.source, Capability):
            await self._owner.directory.disclaim(self._plan.source.name)

    def _fail(self, error: FlowbusError) -> None:
        if self._ended is None and self._line.ended is None:
            self._on_failed(error)
        self._end(error)

    @on_line
    async def unsubscribe(self) -> None:
        """Ends the subscription. Running handlers finish, and the messages that wait are dropped."""
        self._end()
        if not self._running and self._line.ended is None:
            await asyncio.wait([self._leaving])

    @on_line
    async def everywhere(self) -> None:
        """Returns once every reachable node of the cluster knows the subscription."""
        await self._line.call({"op": "everywhere"}, repeat=True)

    async def next(self, *, timeout: float | None = None) -> Message:
        """Waits for one message. Ack or nack a job yourself. Raises TIMEOUT, or CLOSED at the end."""
        if timeout is not None:
            check.seconds("timeout", timeout, 0.001)
        taken: list[Arrival] = []
        try:
            return await self._next(taken, timeout)
        except BaseException:
            # The message may have been on its way to the caller's thread.
            self._line.loop.call_soon_threadsafe(self._give_back, taken)
            raise

    @on_line
    async def _next(self, taken: list[Arrival], timeout: float | None) -> Message:
        if self._plan.handler is not None:
            raise FlowbusError("BAD_OPTION", "The handler gets these messages. Subscribe without one.")
        try:
            message = await asyncio.wait_for(self._take(taken), timeout)
        except asyncio.TimeoutError:
            raise FlowbusError("TIMEOUT", f"No message came on {self._name} in {timeout:g} s.") from None
        if message is None:
            raise (self._ended or _unsubscribed()).copy()
        return message

    @on_line
    async def _advance(self, reader: _Reader) -> Message | None:
        """Acks the job of the loop's last pass, and gives the next message."""
        if reader.message is not None:
            if reader.message._job is not None:
                reader.message._job.finish()
            reader.message = None
            self._finish()
        try:
            reader.message = await self._next(reader.taken, None)
        except FlowbusError as error:
            if error.code == "CLOSED":
                return None
            raise
        self._running += 1
        return reader.message

    def _stop_reading(self, reader: _Reader) -> None:
        if self._plan.handler is None:
            self._end()
        if reader.message is None:
            return self._give_back(reader.taken)
        # Python does not tell a break from an exception.
        if reader.message._job is not None:
            reader.message._job.nack("The loop was left before the job's ack.")
        self._finish()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[_Reader]:
        reader = _Reader()
        try:
            yield reader
        finally:
            self._line.loop.call_soon_threadsafe(self._stop_reading, reader)

    async def __aiter__(self) -> AsyncIterator[Message]:
        """Going on acks a job. Leaving the loop nacks it and unsubscribes, so ack before a `break`."""
        outer = traceparent.get()
        with self._reading() as reader:
            while (message := await self._advance(reader)) is not None:
                traceparent.set(message.traceparent)
                yield message
                traceparent.set(outer)

    async def __aenter__(self) -> Subscription:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.unsubscribe()

    def __repr__(self) -> str:
        return f"<flowbus.Subscription to {self._name}>"


class _Reader:
    """What one `for` loop holds."""

    def __init__(self) -> None:
        self.message: Message | None = None
        self.taken: list[Arrival] = []


def _unsubscribed() -> FlowbusError:
    return FlowbusError("CLOSED", "The subscription has ended. Subscribe again.")


class BlockingSubscription(Blocking[Subscription]):
    """`flowbus.Subscription` with methods that block. Without a handler, read it with `for` or `next`."""

    missed: int

    next = blocking_as(BlockingMessage, Subscription.next)
    everywhere = blocking(Subscription.everywhere)
    unsubscribe = blocking(Subscription.unsubscribe)

    def __iter__(self) -> Iterator[BlockingMessage]:
        outer = traceparent.get()
        try:
            with self._inner._reading() as reader:
                while (message := wait(self._inner._advance(reader))) is not None:
                    traceparent.set(message.traceparent)
                    yield BlockingMessage(message)
        finally:
            traceparent.set(outer)

    def __enter__(self) -> BlockingSubscription:
        return self

    def __exit__(self, *_: object) -> None:
        self.unsubscribe()
