"""The `concurrency` slots of a worker. A parent lends its slot while it waits for a child."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from ..._connection.line import Event

# Each lent slot brings another task, which may join the same queue. Long queues make clients time out.
_MOST_LENT_FOR_QUOTAS = 32


class User(Protocol):
    """An attempt at a task."""

    record: Event


class Slots:
    def __init__(self, size: int, on_change: Callable[[], object]) -> None:
        """`on_change` is called when `wanted` may have changed."""
        self.for_quotas = asyncio.Semaphore(_MOST_LENT_FOR_QUOTAS)
        """Held by each task that lends its slot while it waits for a quota."""
        self._size = size
        self._on_change = on_change
        self._holders: set[User] = set()
        self._lenders: set[User] = set()
        self._stuck: dict[User, float] = {}
        # A parent that goes on comes before new tasks. The mailbox's prefetch bounds both queues.
        self._parents: dict[User, asyncio.Future[None]] = {}
        self._new: dict[User, asyncio.Future[None]] = {}

    @property
    def wanted(self) -> int:
        """How many open tasks keep all slots busy."""
        return max(0, self._size + len(self._lenders) - len(self._stuck))

    @property
    def is_lent(self) -> bool:
        """Whether a parent has lent its slot. It takes that back before a new task."""
        return bool(self._lenders)

    @property
    def hung_since(self) -> float | None:
        """Since when stopped handlers hold all slots, on the loop's clock."""
        return max(self._stuck.values()) if len(self._stuck) >= self._size else None

    def resize(self, size: int) -> None:
        self._size = size
        self._hand_out()
        self._on_change()

    async def take(self, user: User) -> None:
        if user in self._holders:
            return
        queue = self._parents if user in self._lenders else self._new
        if user not in queue:
            queue[user] = asyncio.get_running_loop().create_future()
        seated = queue[user]
        self._hand_out()
        if not seated.done():
            await asyncio.shield(seated)

    def lend(self, user: User) -> None:
        self._lenders.add(user)
        self._vacate(user)
        self._on_change()

    def reclaim(self, user: User) -> None:
        """A task that has lent its slot has gone on. It counts again, even beyond `concurrency`."""
        if user in self._lenders and user not in self._parents:
            self._seat(user)

    def mark_stuck(self, user: User) -> None:
        """The handler runs on without a task. Other workers shall get the tasks that its slot would take."""
        if user in self._holders:
            self._stuck[user] = asyncio.get_running_loop().time()
        self._lenders.discard(user)
        self._hand_out()
        self._on_change()

    def leave(self, user: User) -> None:
        self._lenders.discard(user)
        self._stuck.pop(user, None)
        self._vacate(user)
        self._on_change()

    def _vacate(self, user: User) -> None:
        self._holders.discard(user)
        if waiting := self._parents.pop(user, None) or self._new.pop(user, None):
            waiting.set_result(None)
        self._hand_out()

    def _seat(self, user: User) -> None:
        self._holders.add(user)
        self._lenders.discard(user)
        self._on_change()

    def _hand_out(self) -> None:
        # A parent never waits for the slot of its own child, which may need its note or its cancel.
        # Nor does it wait for a stopped handler, which may never end.
        waited_for = {holder.record.get("parent") for holder in self._holders} if self._parents else ()
        for queue in (self._parents, self._new):
            for user in list(queue):
                is_parent = queue is self._parents
                taken = len(self._holders) - (len(self._stuck) if is_parent else 0)
                if taken < self._size or (is_parent and user.record.get("address", "") in waited_for):
                    self._seat(user)
                    queue.pop(user).set_result(None)
