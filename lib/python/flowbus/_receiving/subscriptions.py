"""The subscriptions of a bus. It makes them known after each reconnect, and hands them live messages."""

from __future__ import annotations

import asyncio
from collections import deque

from .._connection.directory import Directory
from .._connection.line import Event, Line
from .._errors import FlowbusError
from .._ground import checks as check
from .._ground.threads import log
from .._mailboxes import Consumers
from .._payloads import skip
from .messages import refuse_request
from .subscription import INBOX, Arrival, Subscription

# An agent is found as soon as it connects. Direct messages wait this long for its first reader (s).
_EARLY_WAIT = 5.0
_MOST_EARLY = 1024


class Subscriptions:
    def __init__(self, line: Line, consumers: Consumers, directory: Directory) -> None:
        self.line, self.consumers, self.directory = line, consumers, directory
        self.all: list[Subscription] = []
        self._by_pattern: dict[str, list[Subscription]] = {}
        self._inboxes: list[Subscription] = []
        self._early: deque[Event] = deque()
        self._has_had_inbox = False
        self._starting: set[asyncio.Task[None]] = set()
        line.has_live_subscriptions = lambda: bool(self._by_pattern)
        line.has_subscriptions = lambda: bool(self.all)
        line.listen("message", self._on_message)
        line.listen("error", self._on_error)
        line.listen("gap", self._on_gap)
        line.on_connect.append(self._on_connect)
        line.on_drain.append(self._drain)
        line.on_end.append(self._on_end)

    def add(self, subscription: Subscription) -> asyncio.Task[None]:
        """Returns the task that ends when the broker has answered."""
        plan = subscription._plan
        self.all.append(subscription)
        if plan.source is INBOX:
            self._inboxes.append(subscription)
            self._has_had_inbox = True
            while self._early:
                self._on_message(self._early.popleft())
        if isinstance(plan.source, str) and plan.mailbox is None:
            self._by_pattern.setdefault(plan.source, []).append(subscription)
            work = self._watch_answer(subscription, self._subscribe(subscription, is_resuming=False))
        else:
            work = subscription._start()
        self._starting.add(task := self.line.spawn(work))
        task.add_done_callback(self._starting.discard)
        if plan.handler is not None:
            self.line.spawn(subscription._dispatch())
        return task

    def add_or_redefine(self, subscription: Subscription) -> None:
        """A notebook may run the cell of a handler again."""
        for each in self.all:
            if each._is_redefined_by(subscription._plan):
                each._plan = subscription._plan
                return
        self.add(subscription)

    async def started(self) -> None:
        """Waits for the mailboxes that `Bus.on` is still creating."""
        if self._starting:
            await asyncio.wait(self._starting)

    def _subscribe(self, subscription: Subscription, *, is_resuming: bool) -> asyncio.Future[Event]:
        replay = subscription._seen.replay(is_resuming=is_resuming)
        op = check.given(op="subscribe", pattern=subscription._plan.source, replay=replay)
        return self.line.start(op, timeout=None, again=not is_resuming, bound=is_resuming)

    async def _watch_answer(self, subscription: Subscription, answer: asyncio.Future[Event]) -> None:
        try:
            await answer
            subscription._is_known = True
        except FlowbusError as error:
            if error.code != "DISCONNECTED":
                subscription._fail(error)

    def _on_connect(self) -> None:
        known = [each for group in self._by_pattern.values() for each in group if each._is_known]
        for each in known:
            self.line.spawn(self._watch_answer(each, self._subscribe(each, is_resuming=True)))
        if self._inboxes or any(each._plan.replay is None for each in known):
            log.warning("%s has missed the live messages that came while it was away.", self.line.agent_id)

    def stop_live(self, subscription: Subscription) -> None:
        pattern = subscription._plan.source
        if subscription in self._inboxes:
            self._inboxes.remove(subscription)
        elif isinstance(pattern, str) and subscription in self._by_pattern.get(pattern, ()):
            self._by_pattern[pattern].remove(subscription)
            if not self._by_pattern[pattern]:
                del self._by_pattern[pattern]
                self.line.send({"op": "unsubscribe", "pattern": pattern})

    def _on_message(self, event: Event) -> None:
        if "mailbox" in event:
            return
        topic = event["topic"]
        if topic.startswith("_agent."):
            if not self._inboxes:
                return self._unread(event)
            readers = self._inboxes
        elif topic.startswith("_") and not topic.startswith("_event."):  # a reply that came too late
            readers = []
        else:
            levels = topic.split(".")
            groups = (group for pattern, group in self._by_pattern.items() if _matches(pattern, levels))
            readers = [each for group in groups for each in group if each._seen.is_new(event)]
        if not readers:
            return skip(self.line, event)
        arrival = Arrival(self.line, event, len(readers))
        for reader in readers:
            reader._add(arrival)

    def _unread(self, event: Event) -> None:
        def give_up() -> None:
            skip(self.line, event)
            reason = "The agent takes no messages or requests."
            refuse_request(self.line, event, reason, is_leaving=True)

        def expire() -> None:
            if self._early and self._early[0] is event:
                self._early.popleft()
                log.warning("A message from %s is dropped. Read them with bus.on_message.", event["from"])
                give_up()

        if self._has_had_inbox or len(self._early) >= _MOST_EARLY:
            return give_up()
        self._early.append(event)
        self.line.loop.call_later(_EARLY_WAIT, expire)

    def _on_error(self, event: Event) -> None:
        if event["code"] == "RIGHT_WITHDRAWN" and "mailbox" not in event:
            for each in list(self._by_pattern.get(event["pattern"], ())):
                each._fail(FlowbusError(event["code"], event["message"]))

    def _on_gap(self, event: Event) -> None:
        missed = event["missed"] if event["missed"] >= 0 else "some"
        log.warning("%s has missed %s messages. Reason: %s.", self.line.agent_id, missed, event["reason"])

    async def _drain(self) -> None:
        for each in (subscriptions := list(self.all)):
            each._end(keeps_live=True)
        if subscriptions:
            await asyncio.wait([each._leaving for each in subscriptions])

    def _on_end(self, error: FlowbusError) -> None:
        for each in self.all:
            each._end(error)


def _matches(pattern: str, levels: list[str]) -> bool:
    """`ends` holds the numbers of levels that the pattern so far can cover."""
    if pattern.startswith("*") and levels[0].startswith("_"):
        return False
    ends = {0}
    for wanted in pattern.split("."):
        if wanted == "**":
            ends = set(range(min(ends), len(levels) + 1))
        elif not (ends := {at + 1 for at in ends if at < len(levels) and wanted in ("*", levels[at])}):
            return False
    return len(levels) in ends
