"""Changes the code of durable tasks while they wait. deploys.test.ts explains the scenes."""

import asyncio
import contextlib
import gzip
import json
import re
import subprocess
import sys

import httpx
import pytest
from support import CHECKOUT, Model, until
from test_durable import DURABLE, suspended

import flowbus
from flowbus import FlowbusError, capability
from flowbus._tasks.models import model_answers

FILE = json.loads((CHECKOUT / "test/support/deploys.json").read_text())


class Stage:
    """The model of one task, and what its handler has done."""

    def __init__(self, server, name):
        self.model, self.unreliable = Model(server, name), Model(server, f"{name}-unreliable")
        self.unreliable.control(faults=[{"status": 503}])
        self.tools, self.saved, self.failed = [], set(), set()

    def fail_once(self, step):
        if step not in self.failed:
            self.failed.add(step)
            raise RuntimeError("503")

    async def play(self, task, moves):
        for move in moves:
            if "all" in move:
                await asyncio.gather(*(self.play(task, branch) for branch in move["all"]))
            elif "step" in move:
                await task.step(move["step"], self.play, task, move["do"])
            elif "try" in move:
                try:
                    await self.play(task, move["try"])
                except (RuntimeError, flowbus.Timeout):
                    await self.play(task, move["else"])
            elif "flaky" in move:
                await task.step(move["flaky"], self.fail_once, move["flaky"])
            elif "ask" in move:
                await task.ask(move["ask"], timeout=move.get("timeout", 60_000) / 1000)
            elif "slow" in move:
                await task.tool(
                    "slow", "", lambda name: asyncio.sleep(3, self.tools.append(name)), move["slow"]
                )
            elif "send" in move:
                await task.tool("send", move["send"], self.tools.append, move["send"])
            elif "embed" in move:
                client = task.http_client(httpx, name=move.get("name"))
                await client.post(f"{self.model.url}/embeddings", json=move["embed"] | {"input": "Otters."})
            else:
                name, answer = move.get("text") or move["loop"], await self.talk(task, move)
                if "tool" in move:
                    await task.tool("send", answer, self.tools.append, name)
                if "subtask" in move:
                    await (await task.subtask(capability("check"), f"{move['subtask']} {answer}")).result()
                await task.step(f"save {name}", int)
                self.saved.add((name, answer))

    async def talk(self, task, move):
        client = task.http_client(httpx, name=move.get("name"), by_position=move.get("byPosition", False))
        model = self.unreliable if "down" in move else self.model
        url = f"{model.url}/{move.get('path', 'chat/completions')}"
        messages = [{"role": "user", "content": move.get("user", "My parcel is broken.")}]
        if "system" in move:
            messages.insert(
                0, {"role": "system", "content": FILE["prompts"][move["system"]] + move.get("more", "")}
            )
        tools = [{"name": name} for name in move.get("tools", ["refund"]) if "loop" in move]
        while True:
            response = await client.post(
                url,
                json={
                    "model": move.get("model", "m"),
                    "messages": messages,
                    "tools": tools,
                    "stream": "stream" in move,
                    **move.get("fields", {}),
                },
            )
            if not response.is_success:
                raise RuntimeError(response.text)
            if "stream" in move:
                return re.search(r"(?m)^data: .*(final answer \w+)", response.text)[1]
            said = response.json().get("output") or [response.json()["choices"][0]["message"]]
            if not (calls := said[0].get("tool_calls") or [each for each in said if "call_id" in each]):
                return re.search(r"final answer \w+", response.text)[0]
            messages += said
            for call in calls:
                given = json.loads(call.get("function", call)["arguments"])
                run = (self.tools.append, f"{move['loop']} {given['what']}")
                if "byId" in move:
                    await task.step(call["id"], *run)
                else:
                    await task.tool(
                        "refund",
                        move.get("input", {}) | given,
                        *run,
                        id=None if "noId" in move else call["id"],
                    )
                messages.append({"role": "tool", "content": "Paid."})


async def play_scene(bus, name, stage, scene):
    stops, handle = scene.get("stops", []), None
    failures = stops + scene.get("fails", [])

    @bus.work(name, **DURABLE)
    async def work(task):
        await stage.play(task, scene["deploys"][at])
        for n in range(at + 1):
            if n not in failures:
                await task.ask(f"Round {n}?")

    async def rests():
        record = await handle.refresh()
        return record.ended_at or (record.question and record.suspended and at not in scene.get("fails", []))

    for at in range(len(scene["deploys"])):
        if handle is None:
            handle = await bus.task(capability(name), wait_for_worker=True)
        else:
            await (handle.retry() if handle.state == "failed" else handle.answer("yes"))
        with contextlib.suppress(AssertionError):  # The next line says more.
            await until(rests)
        assert handle.state == ("failed" if at in failures else "asking"), (at, handle.record)
        if at in stops:
            with pytest.raises(FlowbusError, match=f"(?i)REPLAY_DIVERGED.*{scene['says']}"):
                await handle.result()
    assert len(set(stage.tools)) == len(stage.tools)
    assert len(dict(stage.saved)) == len(set(dict(stage.saved).values())) == len(stage.saved)
    assert stage.model.paid == scene["paid"]
    await handle.cancel()
    return [step.checkpoint["name"] async for step in handle if step.checkpoint]


async def test_all_scenes(url, name, model_server, model):
    """A stop takes two seconds, so the scenes run together."""
    async with flowbus.connect(url) as bus:

        @bus.work("check")
        async def check(task):
            assert task.text().startswith("ok")

        plays = [
            play_scene(bus, f"{name}-{n}", Stage(model_server, f"{name}-{n}"), scene)
            for n, scene in enumerate(FILE["scenes"])
        ]
        ends = await asyncio.gather(*plays, return_exceptions=True)
    by_title = {scene["title"]: end for scene, end in zip(FILE["scenes"], ends, strict=True)}
    failures = [f"{title}: {end!r}" for title, end in by_title.items() if isinstance(end, BaseException)]
    assert not failures, "\n".join(failures)
    names = next(end for title, end in by_title.items() if title.endswith("by position"))
    assert [name for name in names if name.startswith("@reused")] == ["@reused 1", "@reused 2", "@reused 3"]


async def test_task_show_has_the_name_of_a_call_and_the_text_that_differs(url, name, model):
    prompts = iter(["Refund 50 euros.", "Refund 500 euros."])
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            for title, text in (("greeting 1", "Hello."), (None, next(prompts))):
                body = {"model": "m", "messages": [{"role": "user", "content": text}]}
                client = task.http_client(httpx, name=title, keep_prompts=True)
                await client.post(f"{model.url}/chat/completions", json=body)
            await task.ask("Close it?")

        handle = await bus.task(capability(name), wait_for_worker=True)
        await suspended(handle, "answer")
        await handle.answer("yes")
        with pytest.raises(FlowbusError, match="differs from LLM call 2") as stop:
            await handle.result()
    assert "euros" not in str(stop.value)
    command = ["node", CHECKOUT / "dist/ops/cli/main.js", "task", "show", handle.address, "--url", url]
    shown = await asyncio.to_thread(subprocess.check_output, command, text=True)
    assert "greeting 1: model call m" in shown
    assert "- Refund 50 euros.\n  + Refund 500 euros." in shown


async def test_a_mended_prompt_replaces_the_answer_that_has_made_the_handler_raise(
    url, name, model_server, model
):
    stage, answers = Stage(model_server, name), []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            answers.append(
                await stage.talk(task, {"name": "a", "system": "longer digest" if answers else "digest"})
            )
            assert task.attempt > 1

        await (await bus.task(capability(name), retry=True)).result()
    assert answers[0] != answers[1]


async def test_an_edited_call_keeps_its_answer_while_the_task_waits_for_notes(url, name, model_server, model):
    stage, system = Stage(model_server, name), "digest"
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def chat(task):
            while (text := (await task.notes(wait=3600))[0].text()) != "Bye.":
                await stage.talk(task, {"name": text, "system": system, "user": text})

        handle = await bus.task(capability(name))
        for paid, note in enumerate(["Hello.", "Where is it?"]):
            await handle.send(note)
            await until(lambda paid=paid: stage.model.paid > paid)
            await suspended(handle, "note")
            system = "longer digest"
        await handle.send("Bye.")
        await handle.result()
    assert stage.model.paid == 2


async def test_answers_without_an_outline_go_on_under_unchanged_code(
    url, name, model_server, model, monkeypatch
):
    """Release 0.2.0 has stored them in this form."""
    monkeypatch.setattr(
        model_answers, "encode_answer", lambda kind, body, _: gzip.compress(f"{kind}\n".encode() + body)
    )
    old, edited = {"loop": "a", "system": "desk"}, {"loop": "a", "system": "friendly desk"}
    deploys = [[old], [old], [edited], [old, {"loop": "b"}]]
    async with flowbus.connect(url) as bus:
        await play_scene(
            bus,
            name,
            Stage(model_server, name),
            {"deploys": deploys, "stops": [2], "says": "differs", "paid": 6},
        )


async def test_an_edited_call_keeps_its_answer_while_a_step_behind_it_waits(url, name, model_server, model):
    stage = Stage(model_server, name)
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            async def approve():
                verdict = await task.ask("Send it?")
                return await task.fail("As good as a crash.") if task.attempt == 1 else verdict

            await stage.talk(
                task, {"name": "a", "system": "digest" if task.attempt == 1 else "longer digest"}
            )
            return await task.step("approve", approve)

        handle = await bus.task(capability(name), on_question=lambda _: "yes")
        with pytest.raises(FlowbusError, match="As good as a crash"):
            await handle.result()
        await handle.retry()
        assert ((await handle.result()).data, stage.model.paid) == ("yes", 1)


async def test_an_interrupted_call_does_not_get_the_answer_of_its_look_alike(url, name, model_server, model):
    stage, answers = Stage(model_server, name), []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            moves = [{"name": each, "system": each, "model": "new"} for each in ("pro", "contra")]
            moves = moves if answers else [{"name": "contra", "system": "contra"}]
            answers.extend(await asyncio.gather(*(stage.talk(task, move) for move in moves)))
            await task.step("log", int)
            assert task.attempt > 1

        await (await bus.task(capability(name), retry=True)).result()
    assert answers.index(answers[0], 1) == 2


async def test_a_failed_tool_whose_error_the_model_has_acted_on_does_not_run_again(
    url, name, model_server, model
):
    stage = Stage(model_server, name)

    def refund():
        stage.tools.append("refund")
        assert len(stage.tools) > 1

    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            try:
                await task.tool("refund", 17, refund)
            except AssertionError:
                await stage.talk(task, {"user": "It has failed."})
                await task.tool("refund", 17, refund)
            assert task.attempt > 1

        await (await bus.task(capability(name), retry=True)).result()
    assert len(stage.tools) == 2


def test_invented_handlers_keep_the_properties_of_replays():
    """test/replays has the generator and the properties."""
    command = ["node", CHECKOUT / "dist/test/replays/main.js", "--python", sys.executable, "--seeds", "100"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert ended.stdout.startswith("100 passed, 0 failed"), ended.stdout + ended.stderr
