"""Finds agents, and changes this agent's own record."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from .._errors import FlowbusError
from .._ground.content import dumps
from .._ground.repeating import is_outage
from .line import Event, Line


@dataclass(frozen=True)
class Agent:
    """An agent's record in the directory. `since` is when its state began, as `time.time()` counts."""

    agent_id: str
    agent_type: str
    state: Literal["online", "suspect", "offline"]
    capabilities: tuple[str, ...]
    metadata: Any
    offers: Mapping[str, Any]
    busy: bool
    node: str
    since: float


class Directory:
    def __init__(self, line: Line) -> None:
        self._line = line
        self._lock = asyncio.Lock()
        self._is_busy = False
        # A hello cannot say that the agent is busy.
        line.on_connect.append(lambda: self._is_busy and line.send({"op": "update", "busy": True}))

    async def find(self, filters: Event, timeout: float | None = 30.0) -> list[Agent]:
        records: list[Event] = []
        page: Event = {}
        while page.get("cursor", "") is not None:
            op = {"op": "agents", **filters, "cursor": page.get("cursor")}
            page = await self._line.call(op, timeout=timeout, repeat=True)
            records += page["records"]
        return [
            Agent(
                agent_id=record["agentId"],
                agent_type=record["agentType"],
                state=record["state"],
                capabilities=tuple(record["capabilities"]),
                metadata=record["metadata"],
                offers=record.get("offers", {}),
                busy=record.get("busy", False),
                node=record["node"],
                since=record["since"] / 1e6,
            )
            for record in records
        ]

    async def claim(self, capability: str, offer: Event | None = None) -> bool:
        """Adds a capability and its offer. Returns whether it is new. "" stands for the own mailbox."""
        async with self._lock:
            has = self._line.hello["capabilities"]
            is_new = capability not in ("", *has)
            if is_new or offer:
                changes = {"offers": {capability: offer}} if offer else {}
                await self._change(changes, [*has, capability] if is_new else has)
        return is_new

    async def disclaim(self, capability: str) -> None:
        """The record ends with the connection. So this needs none, and a drain does not wait for one."""
        async with self._lock:
            hello = self._line.hello
            hello["capabilities"] = [each for each in hello["capabilities"] if each != capability]
            hello.get("offers", {}).pop(capability, None)
            try:
                op = {"op": "update", "capabilities": hello["capabilities"]}
                await self._line.call(
                    op, bound=True, repeat=lambda error: is_outage(error) and error.code != "DISCONNECTED"
                )
            except FlowbusError as error:
                if error.code not in ("CLOSED", "DISCONNECTED"):
                    raise

    async def update(self, changes: Event, capabilities: Callable[[list[str]], list[str]] = list) -> None:
        """Updates take turns, so that each one sees the capabilities that the one before has left."""
        async with self._lock:
            await self._change(changes, capabilities(self._line.hello["capabilities"]))

    async def _change(self, changes: Event, wanted: list[str]) -> None:
        changes, hello = json.loads(dumps(changes)), self._line.hello
        op = {"op": "update", **changes, "capabilities": wanted}

        def keep(_: Event) -> None:
            """The record ends with the connection, so the next hello repeats it."""
            offers = {**hello.get("offers", {}), **changes.get("offers", {})}
            hello["offers"] = {k: v for k, v in offers.items() if v is not None and k in ("", *wanted)}
            hello["capabilities"] = wanted
            if "metadata" in changes:
                hello["metadata"] = changes["metadata"]
            self._is_busy = changes.get("busy", self._is_busy)

        await self._line.repeating(lambda left: self._line.start(op, timeout=left, each=keep))
