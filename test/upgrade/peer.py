"""The Python agent of sdks.upgrade.ts. It works until it reads a line, and then asks the workers of a TaskLoad."""

import asyncio
import json
import sys

import flowbus

LABELS = {"user": "ü"}


async def relay(task: flowbus.Task) -> list:
    if task.attempt == 1:
        raise RuntimeError("Try again.")
    answer = await task.ask("Go on?")
    child = await task.subtask(flowbus.capability("render"), task.data)
    inherited = (await child.result()).data["echo"]["labels"]
    return [task.id, task.attempt, dict(task.labels), task.tenant, answer, inherited]


async def main() -> None:
    async with flowbus.connect() as bus:
        bus.work("python-plain")(relay)
        bus.work("python-durable", durable=True, suspend_after=0)(relay)
        await asyncio.to_thread(sys.stdin.readline)

        seen = {}
        for kind in ["plain", "retried", "asking", "durable"]:
            to = flowbus.capability("review" if kind == "durable" else "render")
            task = await bus.task(
                to, {"kind": kind}, id=kind, retry=True, labels=LABELS, on_question=lambda _: "yes"
            )
            echo = (await task.result()).data["echo"]
            assert (echo["id"], echo["labels"]) == (kind, LABELS), echo
            seen[kind] = " ".join([step.kind async for step in task])
        seen["listed"] = sorted(task.id for task in await bus.tasks(labels=LABELS))
        print(json.dumps(seen))


asyncio.run(main())
