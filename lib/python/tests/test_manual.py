"""Runs the code of docs/python.md. A comment behind a `print` is the line that it must print."""

import re
import signal
import subprocess
import textwrap

import pytest
from support import CHECKOUT, WITH_HTTPX2

EXAMPLES = CHECKOUT / "docs/examples/python"
SECTIONS = dict(
    re.findall(r"^## (.+?)\n(.*?)(?=^## |\Z)", (CHECKOUT / "docs/python.md").read_text(), re.M | re.S)
)


def snippet(title):
    [code] = re.findall(r"^```python\n(.*?)^```$", SECTIONS[title], re.M | re.S)
    return code


def promised(code):
    return re.findall(r"print\(.*\)  # (.*)", code)


def in_main(code):
    return f"import asyncio, flowbus\nasync def main():\n{textwrap.indent(code, ' ')}asyncio.run(main())"


def in_a_bus(code):
    return in_main(f"async with flowbus.connect() as bus:\n{textwrap.indent(code, ' ')}")


async def test_the_planner_gets_its_first_task_done(url, run_python):
    source = (EXAMPLES / "planner.py").read_text()
    planner = run_python(source, url)
    worker = run_python((EXAMPLES / "worker.py").read_text(), url)
    assert await planner.exit_code() == 0
    assert planner.lines == promised(source)
    worker.signal(signal.SIGINT)
    assert await worker.exit_code() == 0
    assert worker.errors == planner.errors == []


@pytest.mark.parametrize(
    "title", ["Tasks", "Types", "Schedules", "Many tenants", "Messages", "Without async", "Errors"]
)
async def test_a_snippet_prints_what_it_says(title, url, run_python):
    code = snippet(title)
    script = run_python(code if title == "Without async" else in_a_bus(code), url)
    assert await script.exit_code() == 0
    assert script.lines == promised(code) != []


async def test_the_snippet_for_tokens_and_tls_connects(tmp_path, monkeypatch, start_broker, run_python):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secret").write_text("s" * 32)
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=bus"
    request += " -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out ca.pem"
    subprocess.run(["openssl", *request.split()], check=True, capture_output=True)
    secret = ["--auth-secret-file", "secret"]
    command = ["node", CHECKOUT / "ops/flowbus.js", "token", "ocr-1", "--capability", "ocr", *secret]
    token = subprocess.check_output(command)
    (tmp_path / "token.txt").write_bytes(token)
    broker = start_broker(*secret, "--tls-cert-file", "ca.pem", "--tls-key-file", "key.pem")

    code = re.sub(r"wss://bus-\d:8081", broker.url, snippet("Tokens and TLS")) + "print(secure.agent_id)\n"
    script = run_python(in_main(code), "")
    assert await script.exit_code() == 0
    assert script.lines == ["ocr-1"]


async def test_the_snippet_for_model_calls_counts_its_call(url, run_python, model):
    code = snippet("Model calls")
    variables = {"OPENAI_BASE_URL": f"{model.url}/v1", "OPENAI_API_KEY": "unused", "PYTHONPATH": WITH_HTTPX2}
    script = run_python(in_a_bus(code), url, **variables)
    assert await script.exit_code() == 0
    assert (script.lines, script.errors) == (promised(code), [])
