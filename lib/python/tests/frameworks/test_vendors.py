"""The real clients of OpenAI and Anthropic, async and blocking, against the mock model."""

import asyncio

import anthropic
import httpx
import httpx2
import openai
import pytest

import flowbus

MESSAGES = [{"role": "user", "content": "Hello"}]


@pytest.fixture(params=["chat", "responses", "anthropic"])
def api(request):
    return request.param


@pytest.fixture(params=["async", "blocking"])
def call(request, api, model):
    """`await call(task, stream)` returns the JSON of the answer, or that of its events."""
    sync = request.param == "blocking"

    def create(task, stream):
        http = task.http_client(httpx2 if api == "anthropic" else httpx, sync=sync)
        options = {"base_url": model.url, "api_key": "unused", "http_client": http}
        if api == "anthropic":
            client = (anthropic.Anthropic if sync else anthropic.AsyncAnthropic)(**options)
            return client.messages.create(model="m", max_tokens=99, messages=MESSAGES, stream=stream)
        client = (openai.OpenAI if sync else openai.AsyncOpenAI)(**options)
        assert client.timeout.read == 600
        if api == "responses":
            return client.responses.create(model="m", input="Hello", stream=stream)
        usage = {"include_usage": True}
        return client.chat.completions.create(
            model="m", messages=MESSAGES, stream=stream, stream_options=usage
        )

    async def call(task, stream):
        answer = await (asyncio.to_thread(create, task, stream) if sync else create(task, stream))
        if not stream:
            return answer.to_json()
        events = await asyncio.to_thread(list, answer) if sync else [event async for event in answer]
        return "".join(event.to_json() for event in events)

    return call


@pytest.mark.parametrize("stream", [False, True])
async def test_a_larger_budget_goes_on_from_the_stored_answer(url, name, model, call, stream):
    answers = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            for _ in range(2):
                answers.append(await call(task, stream))

        task = await bus.task(flowbus.capability(name), budget=flowbus.Budget(tokens=100), retry=True)
        with pytest.raises(flowbus.FlowbusError, match="budget"):
            await task.result()
        assert (task.record.error["cause"], task.record.attempts, model.paid) == ("budget", 1, 1)
        await task.retry(budget=flowbus.Budget(tokens=1000))
        await task.result()
    assert answers[0] == answers[1] != answers[2]
    assert model.paid == 2
    assert task.record.usage.models == {"m": flowbus.ModelUsage(calls=2, input=200, output=40, estimated=0)}


async def test_a_stream_that_breaks_off_fails_and_stores_no_answer(url, name, model, call):
    model.control(faults=["cut", "reset", "error"])
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            for message in ("broke off", "closed connection", "Overloaded"):
                with pytest.raises(Exception, match=message):
                    await call(task, True)

        task = await bus.task(flowbus.capability(name))
        await task.result()
        names = [step.checkpoint["name"].split()[0] async for step in task if step.checkpoint]
        assert names == ["@rules", "@failed", "@failed", "@failed"]
        assert task.record.usage.estimated == task.record.usage.tokens > 0
