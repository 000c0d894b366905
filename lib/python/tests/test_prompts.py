"""`keep_prompts`, against a real broker and the mock model."""

import json
import os

import httpx
import pytest
from test_durable import DURABLE, answer
from test_models import post

import flowbus
from flowbus import FlowbusError, capability
from flowbus._tasks.models import prompt_store


async def checkpoints_of(handle):
    await handle.result()
    return [step.checkpoint["name"] async for step in handle if step.checkpoint][1:]  # The first is @rules.


async def test_each_part_is_stored_once_ahead_of_its_answer(url, name, model):
    prompts, tools = [], [{"type": "mcp", "authorization": "hunter2"}]
    async with flowbus.connect(url, encryption_key=os.urandom(32)) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            history = task._scope.durable.history
            prompts[:] = [(await history.content_of(event)).data["value"] for event in history.prompts]
            client, messages = task.http_client(httpx, keep_prompts=True), []
            for text in ("one", "two", "three"):
                messages.append({"role": "user", "content": text})
                await post(client, model, messages=messages, servers=tools, api_key="hunter2")
                if text != "one":
                    await task.ask(text)
            assert not history.known

        handle = await bus.task(capability(name))
        for _ in range(2):
            await answer(handle, "yes")
        names = await checkpoints_of(handle)
    assert names[::2] == [each.replace("@model ", "@prompt ") for each in names[1::2]]
    assert (len(names), model.paid) == (6, 3)
    assert [len(prompt["parts"]) for prompt in prompts] == [4, 1, 1]
    parts = {digest: json.loads(text) for prompt in prompts for digest, text in prompt["parts"].items()}
    last = {
        field: parts[digests] if isinstance(digests, str) else [parts[each] for each in digests]
        for field, digests in prompts[-1]["fields"]
    }
    assert last == {
        "model": "m",
        "messages": [{"role": "user", "content": text} for text in ("one", "two", "three")],
        "servers": [{"type": "mcp", "authorization": "***"}],
        "api_key": "***",
    }


async def test_a_plain_def_keeps_prompts_up_to_the_bound_of_the_task(url, name, model, monkeypatch):
    monkeypatch.setattr(prompt_store, "_MOST_KEPT", 1500)

    def work(task):
        post(task.http_client(httpx), model, "not kept")
        client = task.http_client(httpx, keep_prompts=True)
        post(client, model, "a" * 1000)
        task.ask("Go on?")
        post(client, model, "b" * 1000)

    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(work)
        await answer(handle := await bus.task(capability(name)), "yes")
        assert [each.split()[0] for each in await checkpoints_of(handle)] == [
            "@model",
            "@prompt",
            "@model",
            "@model",
        ]


async def test_prompts_need_a_durable_handler(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name)(lambda task: task.http_client(httpx, keep_prompts=True))
        with pytest.raises(FlowbusError, match="keep_prompts needs a durable handler"):
            await (await bus.task(capability(name))).result()
