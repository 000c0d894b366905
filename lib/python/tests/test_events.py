"""The events of the bus."""

import flowbus


async def test_a_failed_task_reaches_only_the_subscription_to_events(url, name):
    async with flowbus.connect(url, agent_id=name) as bus:
        events = await bus.subscribe(f"_event.*.capability.{name}")
        others = await bus.subscribe(f"**.{name}")
        task = await bus.task(flowbus.capability(name), "secret", deadline=0.05, wait_for_worker=True)
        event = (await events.next(timeout=20)).data
        assert (event["type"], event["address"], event["cause"]) == ("task-failed", task.address, "deadline")
        await bus.publish(f"last.{name}", "last")
        assert (await others.next(timeout=20)).data == "last"
