"""mypy checks this file, and nothing runs it. Each `type: ignore` marks a mistake that mypy must find."""

from dataclasses import dataclass
from typing import Any

from typing_extensions import assert_type

import flowbus


@dataclass
class Order:
    euros: int


risk = flowbus.capability("risk", input=Order, result=float)
either = flowbus.capability("either", input=Order, result=int | None)


async def with_async(bus: flowbus.Bus) -> None:
    @bus.work(risk, durable=True)
    async def right(task: flowbus.Task[Order]) -> float:
        assert_type(task.data, Order)
        await task.subtask(risk, "text")  # type: ignore[misc]
        await task.on_cancel(risk, "text")  # type: ignore[misc]
        return (await (await task.subtask(risk, task.data)).result()).data

    @bus.work(risk)  # type: ignore[arg-type]
    async def wrong_result(task: flowbus.Task[Order]) -> str:
        return ""

    @bus.work(risk)  # type: ignore[arg-type]
    async def wrong_input(task: flowbus.Task[str]) -> float:
        return 0

    assert_type((await (await bus.task(risk, Order(1))).result()).data, float)
    assert_type(await bus.find_task(risk, "id"), flowbus.TaskHandle[float] | None)
    await bus.task(risk, {"euros": 1})  # type: ignore[misc]
    await bus.task(either, "text")  # type: ignore[misc]
    await bus.schedule("daily", risk, "text", every=1)  # type: ignore[misc]


def without_async(bus: flowbus.sync.Bus) -> None:
    @bus.work(risk)
    def right(task: flowbus.sync.Task[Order]) -> float:
        assert_type(task.data, Order)
        task.subtask(risk, "text")  # type: ignore[misc]
        task.on_cancel(risk, "text")  # type: ignore[misc]
        assert_type(task.subtask(risk, task.data).result().data, float)
        return 0

    @bus.work(risk)  # type: ignore[arg-type]
    def wrong_result(task: flowbus.sync.Task[Order]) -> str:
        return ""

    assert_type(bus.task(risk, Order(1)).result().data, float)
    assert_type(bus.find_task(risk, "id"), flowbus.sync.TaskHandle[float] | None)
    bus.task(risk, "text")  # type: ignore[misc]
    bus.schedule("daily", risk, "text", every=1)  # type: ignore[misc]
    assert_type(bus.task("agent", 1).result().data, Any)
    assert_type(bus.task(flowbus.capability("plain")).result().data, Any)


async def without_types(bus: flowbus.Bus, target: flowbus.Target) -> None:
    @bus.work("plain")
    async def plain(task: flowbus.Task) -> int:
        assert_type(task.data, Any)
        return 0

    handle: flowbus.TaskHandle = await bus.task(risk, Order(1))
    assert_type((await handle.result()).data, Any)
    assert_type((await (await bus.task("agent", 1)).result()).data, Any)
    assert_type((await (await bus.task(target)).result()).data, Any)
    await bus.task(flowbus.capability("plain"), {"any": "value"})
    await bus.send(risk, "A message has no declared type.")
