"""Types the commands of docs/guides/tutorial.md with the Python worker, and checks what the page promises."""

import http.client
import json
import re
import shlex
import shutil
import signal
import sys
from contextlib import closing

from support import CHECKOUT, WITH_HTTPX2, Child, until_sync

PAGE = (CHECKOUT / "docs/guides/tutorial.md").read_text()
PROGRAMS = {
    "npx flowbus": shlex.join(["node", str(CHECKOUT / "ops/flowbus.js")]),
    ".venv/bin/python": shlex.quote(sys.executable),
}


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)


def command(start: str) -> list[str]:
    """Returns the page's command line that begins with `start`, with the programs of this checkout."""
    [line] = [line for block in blocks("sh") for line in block.splitlines() if line.startswith(start)]
    for name, program in PROGRAMS.items():
        line = line.replace(name, program)
    return shlex.split(line)


def tasks(port: int, state: str) -> list[dict]:
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", f"/v1/tasks?state={state}")
        return json.load(connection.getresponse())["tasks"]


def test_the_briefing_survives_a_kill_and_a_restart_and_repeats_no_finished_call(
    start_broker, cleanup, tmp_path
):
    shutil.copytree(CHECKOUT / "docs/examples/tutorial", tmp_path, dirs_exist_ok=True)
    (tmp_path / "package.json").write_text('{"type": "module"}')
    broker = start_broker("--resume-window", "2s")
    variables = {
        "FLOWBUS_URL": broker.url,
        "MODEL_PORT": "0",
        "MODEL_DELAY": "1500",
        "PYTHONPATH": WITH_HTTPX2,
        "no_proxy": "*",
    }

    def run(start: str) -> Child:
        return cleanup.enter_context(Child(command(start), variables, cwd=tmp_path))

    def output(start: str) -> str:
        child = run(start)
        until_sync(lambda: child.has_ended)
        assert child.process.returncode == 0
        return "\n".join(child.lines) + "\n"

    model = run("node model.js")
    variables["MODEL_URL"] = until_sync(lambda: model.find("mock model at")).split()[-1]
    worker = run(".venv/bin/python")
    assert until_sync(lambda: worker.find("ready")) == f"ready, process id {worker.process.pid}"
    output("npx flowbus task run")
    until_sync(lambda: model.find("call 5 "))
    until_sync(lambda: len(tasks(broker.port, "done")) >= 2)
    worker.signal(signal.SIGKILL)

    run(".venv/bin/python")
    until_sync(lambda: any(task.get("suspended") for task in tasks(broker.port, "asking")), timeout=60)
    assert re.search(r"^tides +asking \(suspended\)", output("npx flowbus task ls"), re.MULTILINE)
    broker.stop()
    broker.start()
    assert "Publish 6 sections on tidal power?" in output("npx flowbus task show")
    assert not (tmp_path / "briefing.md").exists()
    log = "\n".join(model.lines)
    output("npx flowbus task answer")
    assert output("npx flowbus task follow") == "wrote briefing.md\n"
    assert "\n".join(model.lines) == log

    running, prompts = zip(*re.findall(r"\((\d+) running\): (.*)", log), strict=True)
    assert max(map(int, running)) == 2
    assert len(set(prompts)) == 7
    assert len(prompts) in (8, 9), "The kill interrupts one or two calls."
    assert [prompts.count(finished) for finished in prompts[:3]] == [1, 1, 1]
    [shown] = [block for block in blocks("text") if block.startswith("# tidal power")]
    assert re.sub(r"\d", "#", output("head")) == re.sub(r"\d", "#", shown)
