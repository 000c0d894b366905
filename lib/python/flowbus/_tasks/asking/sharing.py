"""Makes and withdraws links to tasks, for askers and handlers. See docs/guides/sharing.md."""

from __future__ import annotations

import re
import secrets
from typing import Protocol

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import encode
from ..base.task_calls import PATIENCE, TaskCalls

_MAX_TTL = 30 * 86_400


class Sharer(Protocol):
    """What `share` uses of a `Scope`."""

    calls: TaskCalls

    def made_link(self, secret: str) -> None: ...


def target(record: Event, parent: Event | None = None) -> Event:
    """The fields that name the task in both calls."""
    if "address" not in record:
        raise FlowbusError("UNKNOWN_TASK", "A plain job has no links. Send it with bus.task().")
    return check.given(task=record["address"], createdAt=record["createdAt"], parent=parent)


async def share(
    scope: Sharer, task: Event, answer: bool, question: object, ttl: float | None, origin: str | None
) -> str:
    calls = scope.calls
    if not isinstance(answer, bool):
        check.refuse("answer", "True or False", answer)
    if origin is not None and not re.fullmatch(
        r"https?://[^\s/?#][^\s?#]*", check.text("origin", origin, 1024)
    ):
        check.refuse("origin", "a URL such as https://bus.example.com", origin)
    if calls.line.keys.encrypts:
        problem = "An encrypted task cannot be shared, because a link has no key."
        raise FlowbusError("FORBIDDEN", f"{problem} Serve it from a program that has the key.")
    millis = check.millis("ttl", ttl, _MAX_TTL)
    content = None if question is None else encode(question)
    secret = secrets.token_hex(16)
    op = check.given(op="share", secret=secret, answer=answer or None, ttl=millis, **task)
    made = await calls.call(op, content, patience=PATIENCE)
    scope.made_link(secret)
    return f"{(origin or calls.line.http_url).rstrip('/')}{made['path']}"


async def unshare(calls: TaskCalls, task: Event, link: str | None) -> None:
    # The error must not quote the value, which may hold a secret.
    if link is not None and not (isinstance(link, str) and re.search(r"/[0-9a-f]{32}[\w-]+\Z", link)):
        raise FlowbusError("BAD_OPTION", "The link must be a URL that share() has returned.")
    await calls.call(check.given(op="unshare", link=link, **task), patience=PATIENCE)
