"""Consumes mailboxes, again after each reconnect, and renews the leases of their jobs.

All of it runs on the line's loop. So a lease goes on while a handler blocks.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from ._connection.features import check_broker
from ._connection.line import CALL_TIMEOUT, Event, Line
from ._errors import FlowbusError
from ._ground.checks import given
from ._ground.repeating import is_outage, is_worth_repeating

MAX_PREFETCH = 10_000
# This many acked jobs of a mailbox are remembered, because a break may swallow their acks.
_REMEMBERED = 1024

Begins = Literal["begins", "beginsDurable"] | None


class Job:
    """A message that this agent holds. Its first `ack`, `nack`, `release` or `forget` counts."""

    def __init__(self, mailbox: _Mailbox, event: Event) -> None:
        self.event = event
        self.on_lost: Callable[[], object] | None = None
        """Called when the broker says that the job is no longer this agent's."""
        self.on_again: Callable[[], object] | None = None
        """Called when the job is delivered again, after the loss of a connection, a shard or a node."""
        self.is_lost = False
        self.is_given_up = False
        """Its handler has seen that it is lost, and may have returned before the work was done."""
        self.is_settled = False
        self.nack_reason: str | None = None
        self._mailbox = mailbox
        self.owes_release = False
        """The broker may still count a delivery as open, so even `forget` must release the job."""
        self._renew_later()

    def _renew_later(self) -> None:
        self._timer = self._mailbox.line.loop.call_later(self.event["lease"] / 3000, self.renew)

    def renew(self) -> None:
        self._mailbox.send({"op": "working", "offset": self.event["offset"]})
        self._timer.cancel()
        self._renew_later()

    def _came_again(self, event: Event) -> None:
        self.owes_release |= self.is_lost
        self.event = event
        self._timer.cancel()
        self._renew_later()
        if self.on_again is not None:
            self.on_again()

    def _lose(self, *, owes_release: bool) -> None:
        self.is_lost, self.owes_release = True, owes_release
        if self.on_lost is not None:
            self.on_lost()

    def ack(self) -> None:
        self._settle({"op": "ack"})

    def finish(self) -> None:
        """The handler has returned, or the loop goes on."""
        if self.is_given_up:
            self.release()
        else:
            self.ack()

    def nack(self, reason: str, stack: str | None = None, retry: int | Literal[False] | None = None) -> None:
        """`retry` is the wait in milliseconds, or False for a dead letter."""
        if not self.is_settled:
            self.nack_reason = reason
        # The broker cuts a stack at its end, where Python has the innermost call.
        stack = stack and clipped(stack[-2000:], 2048)
        self._settle(given(op="nack", reason=clipped(reason, 1024), stack=stack, retry=retry))

    def release(self) -> None:
        """Gives the job back. That is no failure."""
        self._settle({"op": "release"})

    def forget(self) -> None:
        """For a job that the broker has settled itself, as it does at the last step of a task."""
        self._settle({"op": "release"} if self.owes_release else None)

    def _settle(self, verdict: Event | None) -> None:
        if not self.is_settled:
            self.is_settled = True
            self._timer.cancel()
            self._mailbox.settle(self, verdict)


def clipped(text: str, most: int) -> str:
    """Valid text of at most `most` bytes."""
    return text.encode(errors="replace")[:most].decode(errors="ignore")


@dataclass(eq=False)
class Consumer:
    """One user of a mailbox. A mailbox may have two: one for tasks, and one for plain jobs."""

    _mailbox: _Mailbox
    on_job: Callable[[Job], object]
    on_failed: Callable[[FlowbusError], object]
    prefetch: int
    for_tasks: bool
    begins: Begins = None
    """The field that lets the broker begin its tasks. It then needs a slot for each job that it wants."""

    async def ready(self) -> None:
        """Returns once the mailbox exists, or raises the broker's refusal."""
        await self._mailbox.answered.wait()
        if self._mailbox.error is not None:
            raise self._mailbox.error.copy()

    def want(self, prefetch: int, *, begins: Begins = None) -> None:
        """Changes how many unsettled jobs it may have. With 0, it keeps its jobs and gets no more."""
        if (prefetch, begins) != (self.prefetch, self.begins):
            self.prefetch, self.begins = prefetch, begins
            self._mailbox.update()

    async def told(self) -> None:
        """Returns when the mailbox knows what the consumer wants, or after a second."""
        if self._mailbox._joining is not None and self._mailbox.line.connected:
            await asyncio.wait([self._mailbox._joining], timeout=1)

    def leave(self) -> None:
        """When the last consumer leaves, the jobs that are not settled go to other agents."""
        if self in self._mailbox.consumers:
            self._mailbox.consumers.remove(self)
            self._mailbox.update()


class _Mailbox:
    def __init__(self, owner: Consumers, name: Event) -> None:
        self.line = owner.line
        self.name = name
        self.options: Event = {}
        self.consumers: list[Consumer] = []
        self.jobs: dict[int, Job] = {}
        self.handle: int | None = None
        """The mailbox's number on this connection. It is None until the broker has answered."""
        self.answered = asyncio.Event()
        self.error: FlowbusError | None = None
        self._owner = owner
        self._unsent: list[Event] = []
        self._acked: OrderedDict[tuple[object, ...], None] = OrderedDict()
        self._joining: asyncio.Task[None] | None = None

    def update(self) -> None:
        """Tells the broker what the consumers want now."""
        if self._joining is not None:
            self._joining.cancel()
        if self.line.ended is not None:
            return
        if self.consumers:
            # A stop must leave before the releases, or those jobs rest while later ones overtake them.
            # `_join` starts too late for that. It repeats the call, and awaits the answer.
            if self.handle is not None and not any(consumer.prefetch for consumer in self.consumers):
                self.line.start({"op": "subscribe", **self.name, **self.options, "prefetch": 0}).cancel()
            self._joining = self.line.spawn(self._join())
        else:
            self.line.send({"op": "unsubscribe", **self.name})
            self.end(FlowbusError("CLOSED", "The agent has left the mailbox."))

    async def _join(self) -> None:
        prefetch = min(MAX_PREFETCH, sum(consumer.prefetch for consumer in self.consumers))
        op = {"op": "subscribe", **self.name, **self.options, "prefetch": prefetch}
        # The broker may then begin each task as it sends the job, which saves a round trip.
        if len(self.consumers) == 1 and (begins := self.consumers[0].begins):
            op[begins] = True
        try:
            check_broker(op, self.line.welcome)
            await self.line.repeating(
                lambda _: self.line.start(op, timeout=None, each=self._joined),
                timeout=None if self.answered.is_set() else CALL_TIMEOUT,
                repeat=_may_join_again if self.answered.is_set() else is_outage,
            )
        except FlowbusError as error:
            self.end(error)

    def _joined(self, answer: Event) -> None:
        is_back, self.handle = self.handle is None, answer["mailbox"]
        self.answered.set()
        unsent, self._unsent = self._unsent, []
        for verdict in unsent:
            self.send(verdict)
        if is_back:
            self.renew_all()
        self._owner.retry_early()

    def renew_all(self) -> None:
        """A new home does not know these jobs. It answers with `lost` if another agent has got one."""
        for job in self.jobs.values():
            job.renew()

    def end(self, error: FlowbusError) -> None:
        if self in self._owner.mailboxes:
            self._owner.mailboxes.remove(self)
        self.error, self.handle = error, None
        self.answered.set()
        for job in self.jobs.values():
            job._timer.cancel()
        consumers, self.consumers = self.consumers, []
        for consumer in consumers if self.line.ended is None else ():
            consumer.on_failed(error)
        self._owner.retry_early()

    def send(self, op: Event) -> bool:
        return self.handle is not None and self.line.send({**op, "mailbox": self.handle})

    def take(self, event: Event) -> None:
        offset = event["offset"]
        if offset in self.jobs:
            return self.jobs[offset]._came_again(event)
        if _identity(event) in self._acked:
            self.send({"op": "ack", "offset": offset})
            return
        fitting = [each for each in self.consumers if each.for_tasks == ("task" in event)]
        consumer = (fitting or self.consumers)[0]
        self.jobs[offset] = job = Job(self, event)
        # A worker that drains still wants some tasks, so it decides itself.
        # A task waits for `work()`, because no other handler can give it a result.
        if not consumer.for_tasks and (consumer.prefetch == 0 or "task" in event):
            job.release()
        else:
            consumer.on_job(job)

    def settle(self, job: Job, verdict: Event | None) -> None:
        offset = job.event["offset"]
        del self.jobs[offset]
        if verdict is None:
            return
        if not self.send({**verdict, "offset": offset}):
            self._unsent.append({**verdict, "offset": offset})
        if verdict["op"] == "ack":
            self._acked[_identity(job.event)] = None
            if len(self._acked) > _REMEMBERED:
                self._acked.popitem(last=False)


def _identity(event: Event) -> tuple[object, ...]:
    """The offset alone is not enough, because a mailbox that was removed counts from 1 again."""
    return event["offset"], event["from"], event["timestamp"]


class Consumers:
    def __init__(self, line: Line) -> None:
        self.line = line
        self.mailboxes: list[_Mailbox] = []
        # A job may come before the answer that names its mailbox. The prefetch bounds these.
        self._early: list[Event] = []
        line.takes_jobs = lambda: bool(self.mailboxes)
        line.listen("message", self._on_message)
        line.listen("lost", self._on_lost)
        line.listen("rollCall", self._on_roll_call)
        line.listen("error", self._on_error)
        line.on_connect.append(self._on_connect)
        line.on_disconnect.append(self._on_disconnect)
        line.on_end.append(self._on_end)

    def consume(
        self,
        name: Event,
        options: Event,
        prefetch: int,
        on_job: Callable[[Job], object],
        on_failed: Callable[[FlowbusError], object],
        *,
        for_tasks: bool = False,
    ) -> Consumer:
        """`name` is {"mailbox": True}, {"capability": …} or {"group": …, "pattern": …}.

        `options` are further fields of the subscribe. `on_job` gets each job once, however often it comes
        while it is held. `on_failed` is called if the broker refuses the mailbox, now or later.
        """
        mailbox = next((each for each in self.mailboxes if each.name == name), None)
        if mailbox is None:
            self.mailboxes.append(mailbox := _Mailbox(self, name))
        if any(each.for_tasks == for_tasks for each in mailbox.consumers):
            problem = f"This bus already has a consumer for {name}."
            raise FlowbusError("BAD_OPTION", f"{problem} Raise its concurrency, or stop it first.")
        mailbox.consumers.append(consumer := Consumer(mailbox, on_job, on_failed, prefetch, for_tasks))
        mailbox.options.update(options)
        mailbox.update()
        return consumer

    def _find(self, handle: int) -> _Mailbox | None:
        return next((each for each in self.mailboxes if each.handle == handle), None)

    def _on_message(self, event: Event) -> None:
        if "mailbox" not in event:
            return
        if (mailbox := self._find(event["mailbox"])) is not None:
            mailbox.take(event)
        elif any(each.handle is None for each in self.mailboxes):
            self._early.append(event)

    def retry_early(self) -> None:
        early, self._early = self._early, []
        for event in early:
            self._on_message(event)

    def _on_lost(self, event: Event) -> None:
        if (mailbox := self._find(event["mailbox"])) is None:
            return
        for offset in [event["offset"]] if "offset" in event else list(mailbox.jobs):
            if offset in mailbox.jobs:
                mailbox.jobs[offset]._lose(owes_release="offset" not in event)

    def _on_roll_call(self, event: Event) -> None:
        if (mailbox := self._find(event["mailbox"])) is not None:
            mailbox.renew_all()

    def _on_error(self, event: Event) -> None:
        if event["code"] == "RIGHT_WITHDRAWN" and "mailbox" in event:
            if (mailbox := self._find(event["mailbox"])) is not None:
                mailbox.end(FlowbusError(event["code"], event["message"]))

    def _on_connect(self) -> None:
        for mailbox in self.mailboxes:
            mailbox.update()

    def _on_disconnect(self) -> None:
        self._early.clear()
        for mailbox in self.mailboxes:
            mailbox.handle = None

    def _on_end(self, error: FlowbusError) -> None:
        for mailbox in list(self.mailboxes):
            mailbox.end(error)


def _may_join_again(error: FlowbusError) -> bool:
    """An agent that has been working also waits for a limit or for free memory."""
    return is_worth_repeating(error) or error.code == "MEMORY_FULL"
