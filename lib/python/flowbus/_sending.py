"""The methods of `Bus` that send messages, make requests and ask the broker."""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary

from ._connection.directory import Agent, Directory
from ._connection.line import Event, Line
from ._errors import FlowbusError
from ._ground import checks as check
from ._ground.content import Content, encode
from ._ground.encryption import topic_context
from ._ground.names import generated_id
from ._ground.schemas import Target, checked_target
from ._ground.threads import on_line
from ._ground.trace import address_of, outgoing
from ._payloads import call_with, receive
from ._receiving.messages import Message
from ._receiving.subscriptions import Subscriptions

# After a restart of the broker, the asked agent may come back this much later than the asker (s).
_COMEBACK = 11.0


@dataclass(frozen=True)
class Stored:
    """The answer to an assured message. With `duplicate`, all its mailboxes had this id already."""

    id: str
    mailboxes: int
    duplicate: bool


class Reply(Content):
    """The answer to a request."""

    def __init__(self, sender: str, content: Content) -> None:
        self._adopt(content)
        self.sender = sender


class Sending:
    def __init__(self, line: Line, directory: Directory, subscriptions: Subscriptions) -> None:
        self._line = line
        self._directory = directory
        self._subscriptions = subscriptions
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._asked: Counter[str] = Counter()

    @on_line
    async def publish(
        self,
        topic: str,
        data: object,
        *,
        assured: bool = False,
        retain: bool = False,
        id: str | None = None,
        key: str | None = None,
        delay: float | None = None,
        ttl: float | None = None,
        priority: check.Priority | None = None,
        headers: Mapping[str, str] | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
    ) -> Stored | None:
        """Sends `data` to the subscribers of `topic`, and returns when the broker has accepted it.

        A live message goes at most once. If the connection breaks before the answer, it raises DISCONNECTED.

        Args:
            assured: Stores the message in the matching mailboxes. It is repeated until it is stored once.
            retain: Keeps it as the topic's last value. An empty string clears the value.
            id: Names an assured message, so that you can repeat it yourself. Default: a random id.
            key: Assured messages with the same key are stored and handled in the order of the calls.
            delay: Seconds before an assured message is delivered.
            ttl: Seconds after which the message is no longer delivered.
            timeout: Seconds to wait for a connection and for the answer. Default: no limit.
        """
        op = {"op": "publish", "topic": check.text("topic", topic), "retain": bool(retain)}
        op |= _fields(key, ttl, priority, headers, traceparent) | _storing(assured, id, delay)
        with self._line.tracing.sending("publish", topic, op, traceparent):
            return await self._post(op, encode(data), _limit(timeout))

    @on_line
    async def send(
        self,
        to: Target,
        data: object,
        *,
        assured: bool = False,
        id: str | None = None,
        key: str | None = None,
        delay: float | None = None,
        ttl: float | None = None,
        priority: check.Priority | None = None,
        headers: Mapping[str, str] | None = None,
        traceparent: str | None = None,
        timeout: float | None = None,
    ) -> Stored | None:
        """Sends `data` to one agent, or to one with a capability. The options are those of `publish`."""
        to, content, limit = checked_target(to), encode(data), _limit(timeout)
        op = {"op": "send"} | _fields(key, ttl, priority, headers, traceparent) | _storing(assured, id, delay)
        operation = "send" if isinstance(to, str) else "sendTo"  # Both SDKs give a span the same name.
        with self._line.tracing.sending(operation, address_of(to), op, traceparent):
            if isinstance(to, str):
                return await self._post({**op, "to": to}, content, limit)
            if assured:
                return await self._post({**op, "capability": to.name}, content, limit)
            await self._send_to_one(to, op, content, limit)
        return None

    async def _post(self, op: Event, content: Content, timeout: float) -> Stored | None:
        if "id" not in op:
            await call_with(self._line, op, content, timeout=timeout)
            return None
        # Each call gets a task, with or without a time limit, so that the calls keep their order.
        storing = asyncio.ensure_future(self._store(op, content))
        try:
            answer = await asyncio.wait_for(storing, None if timeout == math.inf else timeout)
        except asyncio.TimeoutError:
            advice = f"It may be stored, so repeat it with id={op['id']!r}."
            raise FlowbusError("TIMEOUT", f"The message got no answer in {timeout:g} s. {advice}") from None
        return Stored(op["id"], answer["stored"], answer.get("duplicate", False))

    async def _store(self, op: Event, content: Content) -> Event:
        # A message that is refused and repeated would fall behind the next one, so those of a key take turns.
        lock = self._locks.setdefault(op["key"], asyncio.Lock()) if "key" in op else contextlib.nullcontext()
        async with lock:
            await self._subscriptions.started()
            return await call_with(self._line, op, content, timeout=None, repeat=True)

    @on_line
    async def request(
        self,
        to: Target,
        data: object,
        *,
        timeout: float = 5.0,
        priority: check.Priority | None = None,
        headers: Mapping[str, str] | None = None,
        traceparent: str | None = None,
    ) -> Reply:
        """Asks one agent, or one with a capability, and returns its reply.

        Raises UNKNOWN_AGENT, TIMEOUT, DISCONNECTED, or HANDLER_FAILED with the error of its handler.
        """
        line, to, content = self._line, checked_target(to), encode(data)
        op = {"op": "request", **_fields(None, None, priority, headers, traceparent)}
        deadline = line.loop.time() + check.seconds("timeout", timeout, 0.001, 86_400)
        with line.tracing.sending("request", address_of(to), op, traceparent):
            return await self._request(to, op, content, deadline)

    async def _request(self, to: Target, op: Event, content: Content, deadline: float) -> Reply:
        line = self._line
        while True:
            try:
                answer = await self._send_to_one(to, op, content, deadline - line.loop.time())
                sender, reply = (
                    answer["from"],
                    await receive(line, answer, timeout=deadline - line.loop.time()),
                )
                return Reply(sender, line.keys.decrypt(reply, topic_context(sender, "_reply.")))
            except FlowbusError as error:
                if error.code == "HANDLER_FAILED":
                    raise FlowbusError(error.code, line.keys.decrypt_error(error.message)) from None
                patience = min(deadline, line.reconnected_at + _COMEBACK) - line.loop.time()
                if error.code != "UNKNOWN_AGENT" or patience < 0.2:
                    raise
            await asyncio.sleep(0.1)

    async def _send_to_one(self, to: Target, op: Event, content: Content, timeout: float) -> Event:
        """For a capability, it prefers agents that are not busy, and then those with few open requests."""
        deadline = self._line.loop.time() + timeout
        if isinstance(to, str):
            names = [to]
        else:
            agents = await self._directory.find({"capability": to.name, "online": True}, timeout)
            agents.sort(key=lambda agent: (agent.busy, self._asked[agent.agent_id], random.random()))
            names = [agent.agent_id for agent in agents]
        for name in names:
            left = max(0.001, deadline - self._line.loop.time())
            timed = {"timeout": math.ceil(left * 1000)} if op["op"] == "request" else {}
            self._asked[name] += 1
            try:
                # The broker's own TIMEOUT names the agent, so it gets a moment to arrive.
                return await call_with(self._line, {**op, **timed, "to": name}, content, timeout=left + 0.2)
            except FlowbusError as error:
                if error.code != "UNKNOWN_AGENT" or name == names[-1]:
                    raise
            finally:
                self._asked[name] -= 1
                if not self._asked[name]:
                    del self._asked[name]
        raise FlowbusError("UNKNOWN_AGENT", f"No agent for {to} is online. Start one first.")

    @on_line
    async def last(self, topic: str) -> Message | None:
        """The last value of `topic`, or None. It makes no subscription."""
        op = {"op": "last", "topic": check.text("topic", topic)}
        event = (await self._line.call(op, repeat=True))["message"]
        return None if event is None else Message(self._line, event, await receive(self._line, event))

    @on_line
    async def agents(
        self,
        *,
        id: str | None = None,
        type: str | None = None,
        capability: str | None = None,
        online: bool | None = None,
        busy: bool | None = None,
    ) -> list[Agent]:
        """The agents of the whole cluster that match all given filters."""
        return await self._directory.find(
            check.given(id=id, type=type, capability=capability, online=online, busy=busy)
        )

    @on_line
    async def update(
        self,
        *,
        capabilities: Iterable[str] | None = None,
        metadata: Mapping[str, Any] | None = None,
        busy: bool | None = None,
    ) -> None:
        """Replaces the given fields of this agent's record. The change outlasts a reconnect."""
        wanted = None if capabilities is None else check.texts("capabilities", capabilities, 64)
        changes = check.given(metadata=metadata, busy=busy)
        await self._directory.update(changes, lambda has: has if wanted is None else wanted)


def _limit(timeout: float | None) -> float:
    return math.inf if timeout is None else check.seconds("timeout", timeout, 0.001)


def _fields(key: object, ttl: object, priority: object, headers: object, traceparent: str | None) -> Event:
    if headers is not None and not (
        isinstance(headers, Mapping) and all(isinstance(text, str) for text in (*headers, *headers.values()))
    ):
        check.refuse("headers", "a dict of strings", headers)
    return check.given(
        key=None if key is None else check.text("key", key),
        ttl=check.millis("ttl", ttl),
        priority=check.priority(priority),
        headers=headers,
        traceparent=outgoing(traceparent),
    )


def _storing(assured: bool, id: str | None, delay: float | None) -> Event:
    if assured:
        id = generated_id() if id is None else check.text("id", id, 64)
        return check.given(assured=True, id=id, delay=check.millis("delay", delay or None, most=7 * 86_400))
    if id is not None or delay is not None:
        raise FlowbusError("BAD_OPTION", "id and delay need assured=True.")
    return {}
