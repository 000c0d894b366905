"""A received message, in its async and its blocking form."""

from __future__ import annotations

import traceback
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from .._connection.line import Event, Line
from .._errors import FlowbusError, describe
from .._ground import checks as check
from .._ground.content import Content, encode
from .._ground.encryption import topic_context
from .._ground.secrets import masked
from .._ground.threads import Blocking, blocking, on_line
from .._mailboxes import Job, clipped
from .._payloads import call_with


@dataclass(frozen=True, init=False, repr=False, eq=False)
class _Fields(Content):
    topic: str
    sender: str
    """The publisher's agent id. The broker vouches for it."""
    timestamp: float
    """The publisher's clock, as `time.time()` counts."""
    priority: check.Priority
    id: str | None
    key: str | None
    headers: Mapping[str, str]
    traceparent: str | None
    is_request: bool
    """The sender waits for a reply."""
    replayed: bool
    retained: bool
    attempt: int | None
    """For a job, this counts from 1. A live message has None."""
    redelivered: bool
    """A consumer may have had this job before."""
    _job: Job | None

    @property
    def is_lost(self) -> bool:
        """The job is no longer yours, and the next of its key may run. A return then acks nothing."""
        if self._job is None or not self._job.is_lost:
            return False
        self._job.is_given_up = True
        return True


class Message(_Fields):
    """A live message, a request, or a job from a mailbox."""

    def __init__(self, line: Line, event: Event, content: Content, job: Job | None = None) -> None:
        self._adopt(line.keys.decrypt(content, topic_context(event["from"], event["topic"])))
        vars(self).update(
            {name: event.get(name) for name in ("topic", "priority", "id", "key", "traceparent", "attempt")},
            _job=job,
            sender=event["from"],
            timestamp=event["timestamp"] / 1e6,
            headers=event.get("headers", {}),
            is_request="replyTo" in event,
            **{name: bool(event.get(name)) for name in ("replayed", "retained", "redelivered")},
        )
        self._line, self._event = line, event
        self._has_replied = False

    @on_line
    async def reply(self, data: object) -> None:
        """Answers a request. A handler can return the answer instead."""
        if not self.is_request:
            raise FlowbusError("BAD_OPTION", f"{self.sender} awaits no reply. Check is_request first.")
        await call_with(self._line, _reply_to(self._event), encode(data))
        self._has_replied = True

    @on_line
    async def ack(self) -> None:
        """Says that the job is done. Only the first ack, nack or release counts."""
        self._held("ack").ack()

    @on_line
    async def nack(self, reason: str | BaseException = "", *, retry: float | bool = True) -> None:
        """Says that the job has failed. `retry` is the wait in seconds, or False for a dead letter."""
        wait: int | Literal[False] | None = False
        if retry is not False:
            wait = None if retry is True else check.millis("retry", retry)
        text, stack = masked(str(reason)), None
        if isinstance(reason, BaseException):
            text, stack = masked(describe(reason)), masked("".join(traceback.format_exception(reason)))
        if self._line.keys.hides(reason):
            text = self._line.keys.encrypt_message(text)
        self._held("nack").nack(text, None if self._line.keys.encrypts else stack, wait)

    @on_line
    async def release(self) -> None:
        """Gives back a job that you have not started. That is no failure."""
        self._held("release").release()

    def _held(self, verb: str) -> Job:
        self._line.check_open()
        if self._job is None:
            raise FlowbusError("BAD_OPTION", f"A live message takes no {verb}. Only jobs of a mailbox do.")
        return self._job

    def __repr__(self) -> str:
        return f"<{Content.__repr__(self)} on {self.topic} from {self.sender}>"


class BlockingMessage(Blocking[Message], _Fields):
    """`flowbus.Message` with methods that block."""

    def __init__(self, inner: Message) -> None:
        vars(self).update(vars(inner), _inner=inner)

    reply = blocking(Message.reply)
    ack = blocking(Message.ack)
    nack = blocking(Message.nack)
    release = blocking(Message.release)


def _reply_to(event: Event) -> Event:
    copied = {name: event.get(name) for name in ("replyTo", "correlation", "priority", "traceparent")}
    return check.given(op="reply", **copied)


def refuse_request(line: Line, event: Event, reason: str, *, is_leaving: bool = False) -> None:
    """Fails a request with HANDLER_FAILED. If the agent `is_leaving`, the asker may try another one."""
    if "replyTo" in event and line.ended is None:
        headers = {
            "flowbus-error": clipped(reason, 1024),
            **({"flowbus-note": "draining"} if is_leaving else {}),
        }
        line.start({**_reply_to(event), "data": "", "headers": headers})
