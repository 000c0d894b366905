"""The broker is real and the model is a mock, so these tests need no API key.

In this folder of a built checkout:

    pytest -o flowbus_program=../../../../ops/flowbus.js
"""

import json
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import agents
import pytest
import worker
from fastapi.testclient import TestClient
from server import app

import flowbus
from flowbus.testing import Broker


def answer_to(items: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The mock model wants to refund the orders 1 and 2, and then quotes what the tool has said."""
    if said := [item["output"] for item in items if item.get("type") == "function_call_output"]:
        text = {"type": "output_text", "text": " ".join(said), "annotations": []}
        return [{"type": "message", "id": "reply", "role": "assistant", "content": [text]}]
    calls = {f"call-{number}": json.dumps({"number": number, "reason": "broken"}) for number in (1, 2)}
    return [
        {"type": "function_call", "name": "refund", "call_id": id, "arguments": calls[id]} for id in calls
    ]


@pytest.fixture(autouse=True)
def model_calls(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Any]]:
    calls: list[Any] = []

    class Model(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            calls.append(json.loads(self.rfile.read(int(self.headers["content-length"])))["input"])
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({"object": "response", "output": answer_to(calls[-1])}).encode())

    agents.set_tracing_disabled(True)  # It would upload its own traces to OpenAI.
    with HTTPServer(("127.0.0.1", 0), Model) as model:
        monkeypatch.setenv("OPENAI_BASE_URL", f"http://127.0.0.1:{model.server_port}/v1")
        monkeypatch.setenv("OPENAI_API_KEY", "unused")
        monkeypatch.setenv("no_proxy", "*")
        threading.Thread(target=model.serve_forever, daemon=True).start()
        yield calls
        model.shutdown()


@pytest.fixture(autouse=True)
def paid(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    numbers: list[int] = []
    monkeypatch.setattr(worker, "pay", lambda order, key: numbers.append(order.number))
    return numbers


@pytest.fixture
def web(flowbus_broker: Broker) -> Iterator[TestClient]:
    with flowbus.sync.connect() as bus, TestClient(app) as client:
        worker.register(bus, suspend_after=0)  # Each wait ends in a replay, as after a crash.
        yield client


def wait_until(web: TestClient, state: str) -> Any:
    deadline = time.monotonic() + 30
    while (status := web.get("/claims/c1").json())["state"] != state:
        assert status["state"] != "failed" and time.monotonic() < deadline, status
        time.sleep(0.02)
    return status


def test_an_approved_refund_is_paid_once_and_an_ignored_one_times_out(
    web: TestClient, flowbus_broker: Broker, paid: list[int], model_calls: list[Any]
) -> None:
    web.put("/claims/c1", json={"complaint": "Two cups are broken.", "orders": [1, 2, 3]})
    status = wait_until(web, "asking")
    assert status["proposal"] == {"order": {"number": 1, "euros": 20}, "reason": "broken"}
    assert paid == []

    decision = {"question": status["question"], "approved": True}
    assert web.post("/claims/c1/decisions", json=decision).status_code == 204
    wait_until(web, "asking")
    assert web.post("/claims/c1/decisions", json=decision).status_code == 409
    flowbus_broker.wake_sync("c1")  # skips three days

    assert wait_until(web, "done")["outcome"] == {
        "reply": "The refund is paid. Nobody approved the refund in time.",
        "refunded": [{"number": 1, "euros": 20}],
    }
    assert paid == [1]
    assert len(model_calls) == 2
    assert "number=3, euros=50" in model_calls[0][0]["content"]


def test_nothing_is_paid_for_a_declined_order_or_for_one_outside_the_claim(
    web: TestClient, paid: list[int]
) -> None:
    assert web.get("/claims/c1").status_code == 404
    web.put("/claims/c1", json={"complaint": "I dislike the colour.", "orders": [1, 99]})
    web.post(
        "/claims/c1/decisions", json={"question": wait_until(web, "asking")["question"], "approved": False}
    )
    assert wait_until(web, "done")["outcome"]["refunded"] == paid == []


@pytest.mark.parametrize("flowbus_settings", [{"task_age": "1s", "archive_age": "1h"}])
def test_a_claim_that_is_sent_again_much_later_is_not_settled_again(web: TestClient) -> None:
    claim = {"complaint": "It never came.", "orders": [99]}
    web.put("/claims/c1", json=claim)
    wait_until(web, "done")
    with flowbus.sync.connect(owner="refund-desk") as bus:
        while bus.tasks(id="c1"):  # After task_age, lists no longer show the task.
            time.sleep(0.1)
    assert web.put("/claims/c1", json=claim).json()["state"] == "done"
    assert web.put("/claims/c1", json=claim | {"orders": [1]}).status_code == 409
