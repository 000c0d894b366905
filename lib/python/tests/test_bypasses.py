"""A handler calls an LLM without `task.http_client()`."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

import flowbus
from flowbus import Budget, FlowbusError, capability
from flowbus._tasks.models.bypasses import caller_of

CASES = json.loads((Path(__file__).parents[3] / "test/support/bypasses.json").read_text())


@pytest.fixture
def model():
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            server.paid += 1
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(204)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.paid, server.url = 0, f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def failure_of(url, name):
    async def failure_of(handler, durable, **options):
        async with flowbus.connect(url) as bus:
            bus.work(name, durable=durable)(handler)
            try:
                await (await bus.task(capability(name), "", **options)).result()
            except FlowbusError as error:
                return error.message

    return failure_of


@pytest.mark.parametrize("case", CASES["requests"], ids=lambda case: case["path"])
def test_only_the_call_of_an_llm_is_noticed(case):
    request = httpx.Request(case.get("method", "POST"), case["path"], headers=case.get("headers"))
    assert caller_of(request) == case["caller"]


@pytest.mark.parametrize("scene", CASES["scenes"], ids=lambda scene: scene["title"])
async def test_a_call_fails_its_task_only_where_it_does_harm(failure_of, model, name, scene):
    async def call(task):
        if "checks" in scene:
            await task.check_budget()
        headers = {"user-agent": "Agents/Python"} if "framework" in scene else {}
        async with httpx.AsyncClient(headers=headers, trust_env=False, verify=False) as client:
            await client.post(f"{model.url}/responses")

    async def work(task):
        if "subtask" in scene and not task.text():
            await (await task.subtask(capability(name), "below")).result()
        else:
            await (task.step("call", call, task) if "step" in scene else call(task))

    budget = Budget(**scene["budget"]) if "budget" in scene else None
    failure = await failure_of(work, "durable" in scene, budget=budget)
    if scene["fails"]:
        assert (f"{scene['fails']} would" in failure, model.paid) == (True, 0)
    else:
        assert (failure, model.paid) == (None, 1)


async def test_a_plain_def_may_use_its_own_client_but_no_other(failure_of, model):
    def work(task):
        task.http_client(httpx, trust_env=False).post(f"{model.url}/responses", json={"model": "m"})
        httpx.post(f"{model.url}/responses", trust_env=False)

    assert "each replay would pay again" in await failure_of(work, True, retry=True)
    assert model.paid == 1


async def test_a_string_as_the_model_of_openai_agents_pays_nothing(failure_of, model):
    agents = pytest.importorskip("agents")

    async def work(task):
        provider = agents.OpenAIProvider(api_key="mock", base_url=model.url)
        config = agents.RunConfig(model_provider=provider, tracing_disabled=True)
        await agents.Runner.run(agents.Agent(name="a", model="m"), "Why?", run_config=config)

    assert "not from a string" in await failure_of(work, True)
    assert model.paid == 0
