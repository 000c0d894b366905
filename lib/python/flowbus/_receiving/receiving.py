"""The methods of `Bus` that subscribe."""

from __future__ import annotations

import asyncio
import inspect
import math
import re
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, TypeVar

from .._connection.line import Event, Line
from .._errors import FlowbusError
from .._ground import checks as check
from .._ground.schemas import Capability
from .._ground.threads import P, log, on_line
from .._mailboxes import MAX_PREFETCH
from .subscription import INBOX, Inbox, Plan, Subscription
from .subscriptions import Subscriptions

F = TypeVar("F", bound=Callable[..., Any])

_LEVEL = r"(?:\*\*?|[^.*\s]+)"
_PATTERN = re.compile(rf"(?!_(?!event\.)){_LEVEL}(?:\.{_LEVEL}){{0,15}}")


def _plan(
    self: Receiving,
    source: str | Capability | Inbox,
    handler: Callable[[Any], object] | None = None,
    *,
    concurrency: int = 1,
    max_waiting: int | None = None,
    replay: int | None = None,
    replay_since: float | None = None,
    group: str | None = None,
    mailbox: bool = False,
    prefetch: int | None = None,
    lease: float | None = None,
    max_attempts: int | None = None,
    retry_base: float | None = None,
    retry_cap: float | None = None,
    max_age: float | None = None,
    max_messages: int | None = None,
) -> Plan:
    """Checks the options of a subscription.

    A handler gets the messages in order. Its return value answers a request, and acks a job. Its exception
    is logged, fails the request, and nacks the job. A job's lease is renewed for as long as it is held.
    Last values come first, unless this bus has the same pattern already.

    Args:
        source: A pattern, `flowbus.INBOX` for direct messages, or `flowbus.capability(name)` for its jobs.
        handler: An `async def`, or a plain `def` that runs in a thread. Without one, read the subscription.
        concurrency: How many calls of the handler may run at a time. Default 1.
        max_waiting: How many live messages may wait for the reader. Beyond that or 64 MiB, the oldest are
            dropped, logged, and counted in `Subscription.missed`.
        replay: Starts with this many messages of the broker's history, and fills the gap of a reconnect.
        replay_since: The same, with the messages of this many seconds.
        group: Shares the messages of the pattern with the group's other members, as jobs of a mailbox.
        mailbox: With `INBOX`, also takes the assured messages from the agent's own mailbox.
        prefetch: How many jobs the bus may hold. Default: `concurrency`.
        lease, max_attempts, retry_base, retry_cap, max_age, max_messages: Settings of the mailbox.
    """
    concurrency = check.whole("concurrency", concurrency, 1, MAX_PREFETCH)
    name: Event | None = None
    if isinstance(source, Capability):
        name = {"capability": source.name}
    elif source is INBOX:
        name = {"mailbox": True} if mailbox else None
    elif not isinstance(source, str):
        check.refuse("The source", "a pattern, flowbus.INBOX or flowbus.capability(name)", source)
    elif not _PATTERN.fullmatch(source):
        rule = 'Join 1 to 16 levels by dots. "*" and "**" are whole levels. Only "_event." begins with "_".'
        raise FlowbusError("BAD_PATTERN", f"{source!r} is no pattern. {rule}")
    elif group is not None:
        name = {"group": check.name("group", group), "pattern": source}

    def count(option: str, value: int | None, least: int, most: int = 2**31 - 1) -> int | None:
        return None if value is None else check.whole(option, value, least, most)

    past = check.given(
        last=count("replay", replay, 0), since=check.millis("replay_since", replay_since, 1e9, 0)
    )
    options = check.given(
        lease=check.millis("lease", lease, 3600),
        maxAttempts=count("max_attempts", max_attempts, 1, 65_535),
        retryBase=check.millis("retry_base", retry_base, 3600),
        retryCap=check.millis("retry_cap", retry_cap),
        maxAge=check.millis("max_age", max_age, 31_536_000),
        maxMessages=count("max_messages", max_messages, 1),
    )
    for is_wrong, problem in [
        (group is not None and not isinstance(source, str), "group needs a pattern."),
        (mailbox and source is not INBOX, "mailbox=True needs flowbus.INBOX. For a pattern, name a group."),
        (len(past) > 1, "Give replay or replay_since, not both."),
        (past and (name or source is INBOX), "A replay needs a pattern without a group."),
        (
            not name and (options or prefetch is not None),
            "The settings of a mailbox need a group or a mailbox.",
        ),
        (handler is None and concurrency != 1, "concurrency needs a handler."),
    ]:
        if is_wrong:
            raise FlowbusError("BAD_OPTION", problem)
    return Plan(
        source=source,
        handler=None if handler is None else self._line.handler(handler),
        concurrency=concurrency,
        max_waiting=count("max_waiting", max_waiting, 1) or math.inf,
        replay=past or None,
        mailbox=name,
        mailbox_options=options,
        prefetch=concurrency if prefetch is None else check.whole("prefetch", prefetch, 0, MAX_PREFETCH),
    )


def _with_options(method: F, *, without: str = "") -> F:
    """`subscribe` and `on` share the parameters of `_plan`. This shows them, and its text, to `help()`."""
    parameters = [each for each in inspect.signature(_plan).parameters.values() if each.name != without]
    vars(method)["__signature__"] = inspect.signature(method).replace(parameters=parameters)
    text = re.sub(rf"(?m)^ +{without}: .*\n", "", _plan.__doc__ or "")
    method.__doc__ = (method.__doc__ or "") + "\n" + text.partition("\n")[2]
    return method


def _awaiting(
    plan: Callable[Concatenate[Receiving, P], Plan],
) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, Subscription]]:
    @on_line
    async def subscribe(self: Receiving, /, *args: P.args, **kwargs: P.kwargs) -> Subscription:
        """Receives messages, also after a reconnect. Returns when the broker has agreed."""
        self._line.check_open()
        subscription = Subscription(self._subscriptions, plan(self, *args, **kwargs), lambda _: None)
        try:
            await asyncio.wait([self._subscriptions.add(subscription)])
        except asyncio.CancelledError:
            subscription._end()
            raise
        subscription._on_failed = lambda error: log.error("%r has ended. %s", subscription, error)
        if subscription._ended is not None and subscription._ended.code != "CLOSED":
            raise subscription._ended.copy()
        self._line.check_open()
        return subscription

    return _with_options(subscribe)


def _decorating(
    plan: Callable[Concatenate[Receiving, P], Plan],
) -> Callable[Concatenate[Any, P], Callable[[F], F]]:
    def on(self: Receiving, /, *args: P.args, **kwargs: P.kwargs) -> Callable[[F], F]:
        """A decorator that subscribes a handler, from now on. If the broker refuses, `serve` raises."""
        if len(args) > 1 or "handler" in kwargs or (args and callable(args[0])):
            raise FlowbusError(
                "BAD_OPTION", 'Write @bus.on("pattern") above the handler, or use subscribe().'
            )

        def register(handler: F) -> F:
            kwargs["handler"] = handler
            subscription = Subscription(self._subscriptions, plan(self, *args, **kwargs), self._fail)
            self._line.soon(lambda: self._subscriptions.add_or_redefine(subscription))
            return handler

        return register

    return _with_options(on, without="handler")


class Receiving:
    _line: Line
    _subscriptions: Subscriptions
    _fail: Callable[[FlowbusError], None]

    subscribe = _awaiting(_plan)
    on = _decorating(_plan)

    def on_message(self, handler: F) -> F:
        """A decorator for direct messages and requests. `on(flowbus.INBOX)` takes options too."""
        return self.on(INBOX)(handler)
