"""A request that may cost or act is stored and counted, whatever its format."""

import asyncio
import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from test_durable import DURABLE, answer

import flowbus
from flowbus import Budget, FlowbusError, capability
from flowbus._tasks.durable.failures import Failures
from flowbus._tasks.models import other_requests
from flowbus._tasks.models.answer_parser import AnswerParser
from flowbus._tasks.models.logins import credential_in
from flowbus._tasks.models.paid_request import read_request

LOGINS = json.loads((Path(__file__).parents[3] / "test/support/logins.json").read_text())
EVENTS = {"content-type": "text/event-stream"}
CHAT = {"model": "m", "messages": [{"role": "user", "content": "Otters."}]}


class Server:
    """Numbers its responses. `respond` gets that number."""

    def __init__(self, respond=lambda n: httpx.Response(201, json={"draft": n})):
        self.requests, self._respond = [], respond

    def client(self, task, **options):
        transport = httpx.MockTransport(self._serve)
        return task.http_client(httpx, transport=transport, base_url="http://127.0.0.1", **options)

    def _serve(self, request):
        self.requests.append(request)
        return self._respond(len(self.requests))


@pytest.fixture
def deploy(url, name):
    """Runs `play(task, run)` up to a question, and again behind it. Returns what both runs have got."""

    async def deploy(play):
        got = []
        async with flowbus.connect(url) as bus:

            @bus.work(name, **DURABLE)
            async def work(task):
                got.append(await play(task, len(got)))
                await task.ask("Publish?")

            await answer(handle := await bus.task(capability(name)), "yes")
            await handle.result()
        return got

    return deploy


@pytest.mark.parametrize("kind", ["application/json", "text/event-stream", "audio/mpeg"])
@pytest.mark.parametrize("path", ["/v1/chat/completions", "/v2/chat", "/tickets"])
async def test_a_replay_gets_the_status_headers_and_body_of_an_unknown_format(deploy, path, kind):
    headers = {"content-type": kind, "x-title": "Mäuse".encode(), "set-cookie": "a=b"}
    server = Server(lambda n: httpx.Response(201, headers=headers, text=f'data: {{"draft": {n}}}\n\n'))

    async def play(task, run):
        response = await server.client(task).post(path, json={"a": 1} if path == "/tickets" else CHAT)
        assert not run or "set-cookie" not in response.headers
        return response.status_code, response.headers["x-title"], response.text

    assert await deploy(play) == [(201, "Mäuse", 'data: {"draft": 1}\n\n')] * 2


async def test_a_new_key_or_boundary_repeats_no_upload_and_free_requests_are_not_stored(deploy):
    server = Server()

    async def play(task, run):
        client = server.client(task)
        upload = await client.post("/files", params={"api_key": run}, files={"file": b"\xff"})
        return [one.json()["draft"] for one in (upload, await client.get("/"), await client.post("/token"))]

    assert await deploy(play) == [[1, 2, 3], [1, 4, 5]]


def _body(body):
    return (body if isinstance(body, str) else json.dumps(body)).encode()


@pytest.mark.parametrize("case", LOGINS["requests"], ids=lambda case: case["path"])
def test_only_a_login_is_free(case):
    method, body = case.get("method", "POST"), _body(case.get("body", ""))
    request = httpx.Request(method, case["path"], content=body, headers=case.get("headers"))
    assert (read_request(request) is None) == case["login"]


@pytest.mark.parametrize("case", LOGINS["responses"], ids=lambda case: case["credential"])
def test_a_credential_in_a_response_is_found(case):
    request = httpx.Request("POST", "/", json=case.get("request", {}))
    assert credential_in(case.get("headers", {}), _body(case["body"]), request) == case["credential"]


async def test_every_run_logs_in_and_gets_its_cookie(deploy):
    server = Server(lambda n: httpx.Response(200, headers={"set-cookie": f"sid={n}"}, json={"token": n}))

    async def play(task, _):
        client = server.client(task)
        return (await client.post("/login")).json()["token"], client.cookies["sid"]

    assert await deploy(play) == [(1, "1"), (2, "2")]


async def test_another_request_that_yields_a_credential_is_neither_stored_nor_repeated(url, name):
    server = Server(lambda _: httpx.Response(201, json={"id": 1, "api_key": "secret-1"}))
    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(lambda task: server.client(task).post("/keys").text)
        handle = await bus.task(capability(name), retry=True)
        with pytest.raises(FlowbusError, match=r"has a credential \(api_key\)"):
            await handle.result()
        assert "checkpoint" not in [step.kind async for step in handle]
    assert len(server.requests) == 1


@pytest.mark.parametrize("part", ["json", "params"])
async def test_a_changed_request_stops_the_task_even_with_a_name(deploy, part):
    server = Server()
    with pytest.raises(FlowbusError, match=r"REPLAY_DIVERGED.*POST 127\.0\.0\.1"):
        await deploy(lambda task, run: server.client(task, name="a").post("/mail", **{part: {"key": run}}))
    assert len(server.requests) == 1


async def test_a_refusal_comes_again_in_a_replay(deploy):
    server = Server(lambda n: httpx.Response(409, headers={"x-n": str(n)}, json={"why": "x" * 30_000}))

    async def play(task, _):
        response = await server.client(task).delete("/order")
        return response.status_code, response.headers["x-n"], response.json()

    assert await deploy(play) == [(409, "1", {"why": "x" * 30_000})] * 2


async def test_a_retry_sends_a_refused_request_of_a_plain_def_again(url, name):
    server = Server(lambda n: httpx.Response(503 if n == 1 else 204))
    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(
            lambda task: server.client(task).post("/").raise_for_status().status_code
        )
        assert (await (await bus.task(capability(name), retry=True)).result()).data == 204


async def test_a_thread_without_a_context_belongs_to_the_step_that_has_made_its_client(deploy):
    server = Server()

    async def play(task, _):
        def upload(outer):
            clients = server.client(task, sync=True), outer
            with ThreadPoolExecutor() as pool:
                return list(pool.map(lambda client: client.post("/files").status_code, clients))

        return await task.step("upload", asyncio.to_thread, upload, server.client(task, sync=True))

    assert (await deploy(play), len(server.requests)) == ([[201, 403]] * 2, 1)


async def test_a_response_too_large_to_store_passes_only_in_a_step(run, monkeypatch):
    monkeypatch.setattr(other_requests, "MOST_ANSWER", 5)

    async def work(task):
        async def status():
            return (await Server().client(task).post("/")).status_code

        assert (await task.step("post", status), await status()) == (201, 413)

    await run(work, durable=True)


@pytest.mark.parametrize("path", ["/v2/chat", "/tickets"])
async def test_a_request_that_release_0_5_has_not_stored_may_precede_its_tools(deploy, path, monkeypatch):
    server = Server(lambda _: httpx.Response(200, json={"choices": []}))

    async def play(task, run):
        with monkeypatch.context() as patch:
            if run:
                await server.client(task).post(path, json={} if path == "/tickets" else CHAT)
            else:
                patch.setattr("flowbus._tasks.models.outcomes.Outcomes.count", lambda *_: None)
            await server.client(task).post("/completions", json=CHAT)
        return await task.tool("mail", "Ann", int)

    await deploy(play)
    assert len(server.requests) == 2


@pytest.mark.parametrize("durable", [False, True])
@pytest.mark.parametrize("fields", [CHAT, {"query": "otters"}], ids=["similar", "other"])
async def test_no_request_escapes_the_budget(url, name, fields, durable):
    server = Server(lambda _: httpx.Response(200, json={"draft": "word " * 800}))
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=durable)
        async def work(task):
            for _ in range(20):
                (await server.client(task).post("/run", json=fields)).raise_for_status()

        handle = await bus.task(capability(name), budget=Budget(tokens=3000))
        with pytest.raises(FlowbusError, match="budget"):
            await handle.result()
    assert (len(server.requests), list(handle.record.usage.models)) == (3, [fields.get("model", "127.0.0.1")])


def completion(n):
    return httpx.Response(200, json={"id": f"c{n}", "choices": []})


async def test_equal_requests_with_random_keys_keep_their_own_answers(deploy):
    """The first is answered last."""
    second_is_stored = asyncio.Event()

    async def respond(n):
        if n == 1:
            await second_is_stored.wait()
        return completion(n)

    def from_any_loop(n, loop=asyncio.get_running_loop()):  # noqa: B008
        return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(respond(n), loop))

    server = Server(from_any_loop)

    async def ask(task):
        fields = CHAT | {"prompt_cache_key": str(uuid.uuid4())}
        response = await server.client(task).post("/completions", json=fields)
        second_is_stored.set()
        return response.json()["id"]

    assert await deploy(lambda task, _: asyncio.gather(ask(task), ask(task))) == [["c1", "c2"]] * 2


@pytest.mark.parametrize(
    "follow",
    [
        lambda id: {"thread": {"type": "continue", "previous_message_id": id}},
        lambda id: {"previous_interaction_id": id},
        lambda id: {"providerOptions": {"openai": {"previousResponseId": id}}},
        lambda id: {"messages": [{"type": "program", "id": id}]},
    ],
    ids=["thread", "interaction", "gateway", "unknown item"],
)
async def test_a_named_conversation_goes_on_after_an_edit(deploy, follow):
    server = Server(completion)

    async def play(task, run):
        client, ids = server.client(task, name="desk"), []
        for _ in range(3):
            fields = CHAT | (follow(ids[-1]) if ids else {"system": f"Version {run}."})
            ids.append((await client.post("/messages", json=fields)).json()["id"])
        return ids

    assert await deploy(play) == [["c1", "c2", "c3"]] * 2


async def test_a_retry_with_an_edit_weighs_only_the_last_answer_of_a_conversation(url, name, monkeypatch):
    """Each such decision pauses."""
    server, weighed, keeps_answer = Server(completion), [], Failures.keeps_answer
    monkeypatch.setattr(
        Failures,
        "keeps_answer",
        lambda *args, **kwargs: weighed.append(args) or keeps_answer(*args, **kwargs),
    )
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            for turn in range(5):
                fields = CHAT | {"system": task.attempt, "previous_id": turn}
                await server.client(task, name="desk").post("/messages", json=fields)
                await task.tool("build", turn, int)
            assert task.attempt > 1

        await (await bus.task(capability(name), retry=True)).result()
    assert (len(server.requests), len(weighed)) == (5, 1)


def parser_of(holding):
    request = read_request(httpx.Request("POST", "/responses", json=CHAT))
    return AnswerParser(request, EVENTS, holding)


def passed_by(parser, events):
    """After each event of a stream: how many of them the caller may have."""
    stream, passed = b"", []
    for event in events:
        parser.feed(part := f"data: {json.dumps(event)}\n\n".encode(), 10_000)
        stream += part
        passed.append(stream[: parser.deliverable].count(b"data:"))
    return passed


@pytest.mark.parametrize(
    ("item", "passed"),
    [
        ({"type": "web_search_call"}, [1, 2, 3]),
        ({"type": "novel_call", "call_id": "c", "execution": "server"}, [1, 2, 3]),
        ({"type": "novelty"}, [1, 1, 3]),
        ({"type": "novel_call", "call_id": "c"}, [1, 1, 1]),
        ({"type": "mcp_approval_request"}, [1, 1, 1]),
    ],
)
def test_only_an_item_that_the_client_acts_on_holds_back_later_text(item, passed):
    added = {"type": "response.output_item.added", "item": item}
    text = {"type": "response.output_text.delta", "delta": "So."}
    assert passed_by(parser_of("unknown"), [{"type": "response.created"}, added, text]) == passed


def test_a_stream_of_unknown_format_is_held_back_only_outside_steps():
    assert passed_by(parser_of("unknown"), [{"a": 1}] * 2) == [0, 0]
    assert passed_by(parser_of("tools"), [{"a": 1}] * 2) == [1, 2]


@pytest.mark.parametrize(
    ("path", "events"),
    [
        (
            "/v4/ai/language-model",
            [
                {"type": "stream-start"},
                {"type": "text-delta", "delta": "So."},
                {"type": "tool-call"},
                {
                    "type": "finish",
                    "usage": {"inputTokens": {"total": 9, "cacheRead": 4}, "outputTokens": {"total": 5}},
                },
            ],
        ),
        (
            "/v1beta/interactions",
            [
                {"event_type": "interaction.created"},
                {"event_type": "step.delta", "delta": {"text": "So."}},
                {"event_type": "step.start", "step": {"type": "function_call"}},
                {
                    "event_type": "interaction.completed",
                    "interaction": {
                        "usage": {"total_input_tokens": 9, "total_cached_tokens": 4, "total_output_tokens": 5}
                    },
                },
            ],
        ),
    ],
    ids=["gateway", "interactions"],
)
def test_a_newer_api_streams_its_text_and_has_exact_counts(path, events):
    request = httpx.Request("POST", path, json={"input": ""}, headers={"ai-language-model-id": "m"})
    parser = AnswerParser(read_request(request), EVENTS, "unknown")
    assert passed_by(parser, events) == [1, 2, 2, 2]
    assert parser.usage() == {"model": "m", "input": 9, "output": 5, "cached": 4}


async def test_a_handler_adds_cached_and_reasoning_tokens_of_its_own(run):
    record, _ = await run(lambda task: task.add_usage("own", input=9, output=5, cached=4, reasoning=2))
    assert record.usage.models == {"own": flowbus.ModelUsage(1, 9, 5, 0, cached=4, reasoning=2)}


@pytest.mark.parametrize(("host", "is_counted"), [("api.openai.com", True), ("gateway.example", False)])
async def test_only_openai_is_asked_for_the_counts_of_a_stream(url, name, host, is_counted):
    text = b'data: {"choices":[{"index":0,"delta":{"content":"Hi"},"finish_reason":"stop"}]}\n\n'
    counts = b'data: {"choices":[],"usage":{"prompt_tokens":70,"completion_tokens":900}}\n\n'
    end = b"data: [DONE]\n\n"

    def serve(request):
        assert int(request.headers["content-length"]) == len(request.content)
        is_asked = json.loads(request.content).get("stream_options") == {"include_usage": True}
        return httpx.Response(200, headers=EVENTS, content=text + counts * is_asked + end)

    async def work(task):
        client = task.http_client(httpx, transport=httpx.MockTransport(serve))
        return (
            await client.post(f"https://{host}/v1/chat/completions", json=CHAT | {"stream": True})
        ).content

    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(work)
        handle = await bus.task(capability(name))
        assert (await handle.result()).data == text + end
        usage = handle.record.usage
        assert (usage.output == 900, usage.estimated == 0) == (is_counted, is_counted)
