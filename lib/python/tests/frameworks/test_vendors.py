"""The real clients of OpenAI and Anthropic, async and blocking, with streams that break off."""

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
def read_stream(request, api, model):
    sync = request.param == "blocking"

    def create(task):
        http = task.http_client(httpx2 if api == "anthropic" else httpx, sync=sync)
        options = {"base_url": model.url, "api_key": "unused", "http_client": http}
        if api == "anthropic":
            client = (anthropic.Anthropic if sync else anthropic.AsyncAnthropic)(**options)
            return client.messages.create(model="m", max_tokens=99, messages=MESSAGES, stream=True)
        client = (openai.OpenAI if sync else openai.AsyncOpenAI)(**options)
        assert client.timeout.read == 600
        if api == "responses":
            return client.responses.create(model="m", input="Hello", stream=True)
        return client.chat.completions.create(model="m", messages=MESSAGES, stream=True)

    async def read_stream(task):
        if sync:
            return await asyncio.to_thread(lambda: list(create(task)))
        return [event async for event in await create(task)]

    return read_stream


async def test_a_stream_that_breaks_off_fails_and_stores_no_answer(url, name, model, read_stream):
    model.control(faults=["cut", "reset", "error"])
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            for message in ("broke off", "closed connection", "Overloaded"):
                with pytest.raises(Exception, match=message):
                    await read_stream(task)

        task = await bus.task(flowbus.capability(name))
        await task.result()
        names = [step.checkpoint["name"].split()[0] async for step in task if step.checkpoint]
        assert names == ["@rules", "@failed", "@failed", "@failed"]
        assert task.record.usage.estimated == task.record.usage.tokens > 0
