"""The blocking form of the client, for scripts and notebooks. It also works where an event loop runs."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from . import _bus
from ._ground.checks import Priority
from ._ground.generics import Result
from ._ground.schemas import Capability, Target
from ._ground.signals import at_first_signal
from ._ground.threads import Blocking, P, blocking, blocking_as, wait
from ._receiving.messages import BlockingMessage as Message
from ._receiving.subscription import BlockingSubscription as Subscription
from ._tasks.asking.handles import BlockingTaskHandle as TaskHandle
from ._tasks.asking.schedules import BlockingSchedule as Schedule
from ._tasks.asking.turns import AskedTurn, Turns
from ._tasks.quotas import Quota, QuotaTicket
from ._tasks.state.state import BlockingState as State
from ._tasks.working.task import BlockingTask as Task

__all__ = ["Bus", "Message", "Schedule", "State", "Subscription", "Task", "TaskHandle", "connect"]


class Bus(Blocking[_bus.Bus]):
    """`flowbus.Bus` with methods that block. Ctrl-C interrupts them."""

    agent_id: str
    connected: bool

    publish = blocking(_bus.Bus.publish)
    send = blocking(_bus.Bus.send)
    request = blocking(_bus.Bus.request)
    last = blocking_as(lambda found: None if found is None else Message(found), _bus.Bus.last)
    agents = blocking(_bus.Bus.agents)
    update = blocking(_bus.Bus.update)
    subscribe = blocking_as(Subscription, _bus.Bus.subscribe)
    on = _bus.Bus.on
    on_message = _bus.Bus.on_message
    task = blocking_as(TaskHandle, _bus.Bus.task)
    tasks = blocking_as(lambda found: [TaskHandle(each) for each in found], _bus.Bus.tasks)
    turns = blocking_as(
        lambda found: Turns(
            (AskedTurn(each.input, each.result, TaskHandle(each.task)) for each in found), found.gaps
        ),
        _bus.Bus.turns,
    )
    resolve = blocking(_bus.Bus.resolve)
    schedule = blocking_as(Schedule, _bus.Bus.schedule)
    schedules = blocking_as(lambda found: [Schedule(each) for each in found], _bus.Bus.schedules)
    unschedule = blocking(_bus.Bus.unschedule)
    budget = blocking(_bus.Bus.budget)
    usage = blocking(_bus.Bus.usage)
    work = _bus.Bus.work
    drain = blocking(_bus.Bus.drain)
    close = blocking(_bus.Bus.close)

    def find_task(self, to: str | Capability[Any, Result], id: str) -> TaskHandle[Result] | None:
        """See `flowbus.Bus.find_task`."""
        found = wait(self._inner.find_task(to, id))
        return None if found is None else TaskHandle(found)

    def state(
        self, to: Target | TaskHandle[Any], name: str, *, tenant: str | None = None, plain: bool = False
    ) -> State:
        """See `flowbus.Bus.state`."""
        return State(self._inner.state(to, name, tenant=tenant, plain=plain))

    def quota(self, quota: Quota, *, tokens: float = 0, priority: Priority | None = None) -> QuotaTicket:
        """See `flowbus.Bus.quota`. Use it in `with`."""
        return self._inner.quota(quota, tokens=tokens, priority=priority)

    def serve(self, *, grace: float | None = None) -> None:
        """See `flowbus.Bus.serve`."""
        with at_first_signal(self._inner._stop):
            wait(self._inner._serve(grace))

    def __enter__(self) -> Bus:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _connecting(connect: Callable[P, _bus.Connecting]) -> Callable[P, Bus]:
    @functools.wraps(connect)
    def call(*args: P.args, **kwargs: P.kwargs) -> Bus:
        return Bus(wait(connect(*args, **kwargs).open(is_blocking=True)))

    return call


connect = _connecting(_bus.connect)
