"""Since Python 3.14, a type hint without quotes may name a class that only type checkers import."""

import dataclasses
import functools
import sys
from typing import TYPE_CHECKING

import pytest

import flowbus

if TYPE_CHECKING:
    from collections.abc import Sequence

if sys.version_info < (3, 14):
    pytest.skip("An older Python evaluates each hint at once.", allow_module_level=True)


@dataclasses.dataclass
class Refund:
    orders: Sequence[int]
    key: str


def refund(orders: Sequence[int], key: str) -> Refund:
    return Refund(orders, key)


class Till:
    async def __call__(self, orders: Sequence[int], key: str) -> Refund:
        return Refund(orders, key)


@functools.wraps(refund)
def decorated(*args, **options):
    return refund(*args, **options)


@pytest.mark.parametrize(
    "tool", [refund, decorated, functools.partial(refund), Till(), Till().__call__, Refund]
)
async def test_a_tool_with_such_a_hint_runs_and_gets_its_key(url, name, tool):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def desk(task: flowbus.Task[Sequence[int]]) -> Refund:
            return await task.tool("refund", Refund(task.data, ""), tool, task.data)

        result = (await (await bus.task(flowbus.capability(name), [17])).result()).data
        assert result["orders"] == [17]
        assert result["key"]
