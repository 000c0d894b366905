"""Settles claims: it looks up all orders at once, and an agent proposes refunds, which a person approves.

Kill it at any time. The next worker repeats no finished model call, question or refund.
"""

import asyncio

import httpx2
from agents import Agent, OpenAIResponsesModel, Runner, function_tool
from capabilities import Claim, Order, Outcome, look_up, settle
from openai import AsyncOpenAI

import flowbus

APPROVAL_TIMEOUT = 3 * 86_400
PRICES = {1: 20, 2: 35, 3: 50}


async def pay(order: Order, key: str) -> None:
    """Pass `key` to your payment provider, because a crash right after the payment repeats this call."""
    print(f"Paid {order.euros} euros for order {order.number}, with the key {key}.")


async def look_up_order(task: flowbus.Task[int]) -> Order | None:
    return Order(number=task.data, euros=PRICES[task.data]) if task.data in PRICES else None


async def settle_claim(task: flowbus.Task[Claim]) -> Outcome:
    # The fan-out: any worker may take a subtask, and a replay finds them all again.
    subtasks = [await task.subtask(look_up, number, retry=True) for number in task.data.orders]
    results = await asyncio.gather(*(each.result() for each in subtasks))
    orders = {each.data.number: each.data for each in results if each.data is not None}
    refunded: list[Order] = []

    # By default the model would get the error of a failed payment, and the task would count as done.
    @function_tool(failure_error_function=None)
    async def refund(number: int, reason: str) -> str:
        """Refunds the order with this number, if a person approves."""
        if (order := orders.pop(number, None)) is None:
            return "This claim has no such order, or its refund is already decided."
        try:
            # The question comes before task.tool(), so the task needs no worker while it waits.
            approved = await task.ask({"order": order, "reason": reason}, timeout=APPROVAL_TIMEOUT)
        except flowbus.Timeout:
            return "Nobody approved the refund in time."
        if approved != "yes":
            return "The refund was declined."
        await task.tool("refund", {"number": number}, pay, order)
        refunded.append(order)
        return "The refund is paid."

    # This client stores each answer of the model. With a name, they outlast an edit of the instructions.
    http = task.http_client(httpx2, name="refunds")
    agent = Agent(
        name="Refunds",
        instructions="Refund the orders that the complaint justifies. Then write a reply to the customer.",
        model=OpenAIResponsesModel("gpt-5-mini", AsyncOpenAI(http_client=http)),
        tools=[refund],
    )
    run = await Runner.run(agent, f"Orders: {list(orders.values())}\nComplaint: {task.data.complaint}")
    return Outcome(reply=run.final_output, refunded=refunded)


def register(bus: flowbus.Bus | flowbus.sync.Bus, suspend_after: float = 5) -> None:
    bus.work(look_up, concurrency=8)(look_up_order)
    bus.work(settle, concurrency=8, durable=True, suspend_after=suspend_after)(settle_claim)


async def main() -> None:
    async with flowbus.connect() as bus:
        register(bus)
        await bus.serve()


if __name__ == "__main__":
    asyncio.run(main())
