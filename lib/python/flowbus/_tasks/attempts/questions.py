"""The questions of one attempt. A durable handler gets the answers of earlier runs."""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import Awaitable, Callable
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.content import Content, encode
from ..._ground.encryption import Unencrypted
from ..durable.actions import QUESTION
from ..durable.durable import Durable
from ..durable.history import BUS, StoredQuestion
from ..durable.idleness import Wait
from .attempt import Attempt


class Questions:
    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._lock = asyncio.Lock()
        # A new question takes the place of one that an earlier run has left open.
        self._has_asked = False
        # The questions that are open or wait for their turn.
        self._unanswered: list[bytes] = []
        # The links that may still answer: the question that each names, and how to withdraw it.
        self._links: list[tuple[bytes | None, Callable[[], Awaitable[None]]]] = []

    async def ask(self, question: Content, timeout: float) -> Any:
        durable = self._attempt.durable
        stored = await _find(durable, question) if durable else None
        if stored is not None and stored.answer is not None:
            n, answer = stored.event.n, stored.answer
            self._note_in_scopes(n)
        else:
            self._unanswered.append(question.payload)
            try:
                await self._refuse_unclear_links()
                async with self._lock:
                    n, answer = await self._pose(question, stored, timeout)
            finally:
                self._unanswered.remove(question.payload)
        self._links = [link for link in self._links if link[0] not in (None, question.payload)]
        content = None if answer["from"] == BUS else await self._attempt.content_of(answer)
        if content is not None and not content.encrypted and not isinstance(question, Unencrypted):
            check_plain(
                self._attempt, answer, "the answer", "Retry the task with fresh, and answer with the key."
            )
        if durable is not None:
            await durable.ended(Wait("answer", n=n), str(n), answer["at"])
        if content is None:
            raise FlowbusError("TIMEOUT", "Nobody has answered the question within its timeout.")
        return content.data

    async def add_link(self, question: object, withdraw: Callable[[], Awaitable[None]]) -> None:
        """The handler has made a link that answers `question`, or else the open one or the next."""
        self._links.append((None if question is None else encode(question).payload, withdraw))
        await self._refuse_unclear_links()

    async def _refuse_unclear_links(self) -> None:
        """The broker gets the questions one at a time, so it cannot see that a link fits two of them."""
        unclear = [
            link for link in self._links if sum(link[0] in (None, one) for one in self._unanswered) > 1
        ]
        if not unclear:
            return
        self._links = [link for link in self._links if link not in unclear]
        await asyncio.gather(*(withdraw() for _, withdraw in unclear))
        problem = "A link fits two questions that the handler asks at once, so it could answer the wrong one."
        remedy = "Give each link its question, as in share(question=…), and let the questions differ."
        raise FlowbusError("BAD_OPTION", f"{problem} {remedy}")

    def _note_in_scopes(self, n: int) -> None:
        for scope in self._attempt.durable.around if self._attempt.durable else ():
            scope.answers.append(n)

    async def _withdraw(self, n: int) -> None:
        """The question of a step that has timed out would hold up all later ones."""
        with contextlib.suppress(FlowbusError):
            await self._attempt.store({"kind": "unanswered", "question": n})

    async def _pose(
        self, question: Content, stored: StoredQuestion | None, timeout: float
    ) -> tuple[int, Event]:
        attempt, durable = self._attempt, self._attempt.durable
        is_first, self._has_asked = not self._has_asked, True
        if stored is not None and is_first:
            n, until = stored.event.n, stored.event.at - attempt.broker_ahead + timeout
        else:
            if durable is not None:
                durable.history.is_behind = False
                durable.history.answers.confirm()
            limit = {} if timeout == math.inf else {"ms": math.ceil(timeout * 1000)}
            n = (await attempt.store({"kind": "question"} | limit, question))["n"]
            until = time.time() + timeout
        answer = self._answer_to(n, until)
        if durable is not None:
            self._note_in_scopes(n)
            unanswered = [n]
            for each in durable.tries:
                each.on_expiry.append(lambda: unanswered and attempt.calls.line.spawn(self._withdraw(n)))
            event = await durable.idleness.wait(Wait("answer", n=n, until=until), answer)
            return unanswered.pop(), event
        with attempt.without_clock():
            # A child lends its slot, because its parent may need that for a new attempt first.
            # A limited task does too, because the task that gets its tenant's place may need the slot.
            lends = attempt.record["parent"] or attempt.is_limited
            return n, await (attempt.wait(answer, lambda: True) if lends else attempt.act(answer))

    async def _answer_to(self, question: int, until: float) -> Event:
        """After the time `until`, the broker decides between an answer and the timeout."""
        page: Event = {"after": question, "steps": []}
        while not page["steps"]:
            if time.time() >= until:
                await self._attempt.store({"kind": "unanswered", "question": question})
                until = math.inf
            page = await self._attempt.read("answer", page["after"], until)
        answer: Event = page["steps"][0]
        return answer


async def _find(durable: Durable, question: Content) -> StoredQuestion | None:
    """Returns None when the question may be asked. A timeout is a failure like that of a step."""
    durable.check_caller()
    stored = durable.history.take_question(question.payload)
    durable.races.note_start(QUESTION, is_new=stored is None)
    with durable.idleness.count("working"):
        while stored is not None:
            if stored.answer is None or stored.answer["from"] != BUS:
                return stored
            if await durable.failures.raises_again(stored.answer["n"]):
                return stored
            stored = durable.history.take_question(question.payload)
        # The next try of a step asks its questions again, which is no other path.
        await durable.before_new(None if any(scope.answers for scope in durable.around) else "a new question")
        await durable.history.after_open_question()
    return None


def check_plain(attempt: Attempt, event: Event, what: str, remedy: str) -> None:
    """Only a holder of the key may steer an encrypted task, and that must not rely on the broker.

    What an earlier run has acted on still counts. The task fails for good, because a handler that caught the
    error would act too.
    """
    if not attempt.calls.line.keys.encrypts or not attempt.is_encrypted:
        return
    if attempt.durable is not None and event["n"] < attempt.durable.history.last_action:
        return
    error = FlowbusError(
        "FORBIDDEN", f"The task is encrypted, but {what} from {event['from']} is not. {remedy}"
    )
    attempt.fail(error, error)
    raise error.copy()
