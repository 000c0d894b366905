"""Each real LLM client goes through a crash, a deploy and a spent budget, streamed and not.

All scenes share two workers, because loading the clients takes longer than running them. The model's first
turn searches for a and b, and its second for c.
"""

import re
import signal
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest
from clients import CLIENTS
from fake_model import run_offline
from support import Model, until

import flowbus

WORKER = Path(__file__).with_name("scene_worker.py")
# LangGraph has an environment of its own, so `check` runs this file twice.
CAST = ["langgraph"] if find_spec("langgraph") else [client for client in CLIENTS if client != "langgraph"]


@dataclass
class Part:
    """The part of one client in a scene."""

    capability: str
    task: flowbus.TaskHandle
    model: Model
    stream: bool

    @property
    def held(self) -> int:
        return self.model.control()["held"]

    @property
    def stop(self) -> tuple[object, int, int]:
        """The cause of the task's failure, its attempts, and the requests that have reached the model."""
        record = self.task.record
        return (record.error or {}).get("cause"), record.attempts, len(self.model.control()["arrivals"])

    @property
    def usage(self) -> dict[str, tuple[int, ...]]:
        models = self.task.record.usage.models if self.task.record.usage else {}
        return {model: (one.calls, one.input, one.output, one.estimated) for model, one in models.items()}


def assert_each(parts: list[Part], fact: Callable[[Part], object], expected: object) -> None:
    """Names all that differ."""
    assert {part.capability: fact(part) for part in parts if fact(part) != expected} == {}


async def until_each(parts: list[Part], holds: Callable[[Part], object]) -> None:
    """A task that has ended does not hold up the others. The checks report it."""

    async def is_there(part: Part) -> object:
        return (await part.task.refresh()).state in ("done", "failed") or holds(part)

    for part in parts:
        await until(partial(is_there, part), timeout=90)


async def until_questions(parts: list[Part]) -> None:
    """Waits for the suspension too, so that each task goes on with a replay."""
    await until_each(parts, lambda part: part.task.record.question and part.task.record.suspended)


async def approve(parts: list[Part]) -> None:
    for part in parts:
        if part.task.record.question:
            await part.task.answer("yes")


@pytest.mark.time_limit(240)
async def test_each_client_pays_for_three_calls_and_runs_each_tool_once(
    start_broker, run_python, model_server
):
    url = start_broker("--resume-window", "0").url
    async with flowbus.connect(url) as bus:

        async def begin(scene: str, name: str | None, **options: Any) -> list[Part]:
            parts = []
            for client, stream in [(client, stream) for client in CAST for stream in (False, True)]:
                capability = f"{scene}-{client}" + "-streamed" * stream
                model = Model(model_server, capability)
                order = {"client": client, "stream": stream, "account": model.url, "name": name}
                task = await bus.task(flowbus.capability(capability), order, wait_for_worker=True, **options)
                parts.append(Part(capability, task, model, stream))
            return parts

        # Without a name, a replay finds its answers only if the client's requests hold nothing random.
        crash = await begin("crash", None)
        deploy = await begin("deploy", "research")
        budget = await begin("budget", "research", budget=flowbus.Budget(tokens=200), retry=True)
        everyone = crash + deploy + budget
        capabilities = [part.capability for part in everyone]
        for part in crash:
            part.model.control(hold=3)
        first = run_offline(run_python, WORKER, url, "Be careful.", *capabilities)
        await until_questions(everyone)

        # The budget refuses the third call.
        await approve(budget)
        await until_questions(budget)
        assert_each(budget, lambda part: part.stop, ("budget", 1, 2))

        # The worker is killed in the third call.
        await approve(crash)
        await until_each(crash, lambda part: part.held == 1)
        first.kill()
        await until_each(crash, lambda part: part.held == 0)
        for part in crash:
            part.model.control(hold=0)

        # The next worker has another prompt for the named conversations.
        second = run_offline(run_python, WORKER, url, "Be diligent.", *capabilities)
        await approve(deploy)
        for part in budget:
            await part.task.retry(budget=flowbus.Budget(tokens=1000))
        await until_questions(everyone)
        await approve(everyone)
        await until_questions(everyone)  # None should come.
        second.signal(signal.SIGTERM)
        assert (await second.exit_code(), second.errors) == (0, [])

        assert_each(everyone, lambda part: part.task.record.error or part.task.record.state, "done")
        assert_each(crash, lambda part: part.task.record.attempts, 2)
        assert_each(deploy, lambda part: part.task.record.attempts, 1)
        assert_each(everyone, lambda part: (part.model.paid, part.usage), (3, {"m": (3, 300, 60, 0)}))
        searches = sorted(line.split() for line in first.lines + second.lines)
        assert_each(everyone, lambda part: [what for by, what in searches if by == part.capability], [*"abc"])
        for part in everyone:
            result = (await part.task.result()).text()
            assert re.fullmatch(r"final answer \w+", result), part.capability
            steps = [step async for step in part.task]
            questions = [step.data for step in steps if step.kind == "question"]
            text = "".join(step.text() for step in steps if step.kind == "text")
            assert (questions, text) == (["Search for c?", result], result * part.stream), part.capability
