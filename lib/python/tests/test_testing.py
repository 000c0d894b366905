"""`flowbus.testing` and its fixture."""

import asyncio
import os
import re
import subprocess
import sys
from datetime import timedelta

import pytest
from support import CHECKOUT, Child, until

import flowbus
from flowbus import capability, testing

PROGRAM = CHECKOUT / "ops/flowbus.js"
DAY = 86_400


async def code_of(call):
    with pytest.raises(flowbus.FlowbusError) as caught:
        await call
    return caught.value.code


async def test_the_test_of_the_guide_passes_with_the_program_on_the_path(tmp_path):
    guide = (CHECKOUT / "docs/guides/testing.md").read_text()
    (tmp_path / "test_guide.py").write_text(re.search(r"```python\n(.*?)```", guide, re.S)[1])
    (tmp_path / "flowbus").symlink_to(PROGRAM)
    variables = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "PYTHONPATH": str(CHECKOUT / "lib/python"),
        "PYTEST_ADDOPTS": "",
        "TMPDIR": str(tmp_path),
        "FLOWBUS_URL": "The fixture replaces this.",
        "FLOWBUS_CONFIG": "The broker ignores this.",
        "FLOWBUS_TOKEN": "The fixture removes this.",
        "FLOWBUS_CA_FILE": "The fixture removes this.",
    }
    with Child([sys.executable, "-m", "pytest", "-p", "flowbus.pytest_plugin"], variables, tmp_path) as run:
        assert await run.exit_code(55) == 0
    assert list(tmp_path.glob("flowbus-test-*")) == []

    with Child([*run.process.args, "-o", "flowbus_program=lost"], variables, tmp_path) as failed:
        assert await failed.exit_code() == 1
    assert failed.find("BAD_CONFIG") and "def start_broker" not in "".join(failed.lines)


async def test_one_broker_serves_a_whole_session(tmp_path):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nflowbus_scope = session\nflowbus_program = {PROGRAM}")
    (tmp_path / "test_session.py").write_text(
        "import flowbus, pytest\n"
        "@pytest.fixture(scope='session')\n"
        "def bus(flowbus_broker):\n"
        "    with flowbus.sync.connect() as bus: yield bus\n"
        "def test_first(bus): bus.task('nobody', wait_for_worker=True)\n"
        "def test_second(bus): assert len(bus.tasks()) == 1\n"
    )
    variables = {"PYTHONPATH": str(CHECKOUT / "lib/python"), "PYTEST_ADDOPTS": "", "TMPDIR": str(tmp_path)}
    with Child([sys.executable, "-m", "pytest", "-p", "flowbus.pytest_plugin"], variables, tmp_path) as run:
        assert await run.exit_code(55) == 0, run.lines
    assert list(tmp_path.glob("flowbus-test-*")) == []


async def test_an_admin_skips_a_sleep_and_a_question_until_the_broker_is_stopped(tmp_path, monkeypatch):
    (secret := tmp_path / "secret").write_text("s" * 32)
    command = [PROGRAM, "token", "root", "--admin", "--auth-secret-file", secret]
    command += ["--capability", "remind", "--send-capability", "remind"]
    token = subprocess.check_output(command, text=True).strip()
    with testing.start_broker(program=PROGRAM, auth_secret_file=secret) as broker:
        async with flowbus.connect(broker.url, token=token) as bus:

            @bus.work("remind", durable=True, suspend_after=0)
            async def remind(task):
                await task.sleep("a day", DAY)
                return await code_of(task.ask("Anybody?", timeout=timedelta(days=1)))

            early = asyncio.create_task(broker.wake("ann/1?", token=token))
            assert await code_of(broker.wake("ann/1?")) == "UNAUTHORIZED"
            task = await bus.task(capability("remind"), id="ann/1?")
            await early
            await broker.wake(task, token=token)
            assert (await task.result()).data == "TIMEOUT"
            assert await code_of(broker.wake(task, token=token)) == "TASK_ENDED"
            assert await code_of(broker.wake(None)) == "BAD_OPTION"
            monkeypatch.setattr(testing, "_WAKE_PATIENCE", 0)
            assert await code_of(broker.wake("nobody", token=token)) == "UNKNOWN_TASK"
            blocked = await bus.task(capability("remind"), delay=DAY)
            with pytest.raises(flowbus.FlowbusError, match="await wake"):
                broker.wake_sync(blocked, token=token)
        broker.stop()
        assert await code_of(broker.wake(task)) == "CONNECT_FAILED"


async def test_the_broker_and_its_directory_go_when_the_tests_are_killed(tmp_path, run_python):
    source = "import sys, flowbus.testing as t\nb = t.start_broker(program=sys.argv[1], log_level='info')"
    tests = run_python(f"{source}\nprint(b.url)\ninput()", "", str(PROGRAM), TMPDIR=str(tmp_path))
    url = await tests.line("ws://")
    await until(lambda: tests.errors)  # The log arrives.
    [folder] = tmp_path.glob("flowbus-test-*")
    tests.kill()
    await until(lambda: not folder.exists())
    assert await code_of(flowbus.connect(url)) == "CONNECT_FAILED"


def test_a_wrong_setting_is_named():
    with pytest.raises(flowbus.FlowbusError, match=r"^BAD_CONFIG: [^/]*taskAge.*soon"):
        testing.start_broker(program=PROGRAM, task_age="soon")


def test_without_the_program_or_without_node_it_says_how_to_get_them(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(flowbus.FlowbusError, match=r"^BAD_CONFIG: .*not found.*npm i -g"):
        testing.start_broker()

    (tmp_path / "node_modules/.bin").mkdir(parents=True)
    (tmp_path / "node_modules/.bin/flowbus").symlink_to(PROGRAM)
    with pytest.raises(flowbus.FlowbusError, match=r"^BAD_CONFIG: .*env: .*node.*\n.*Node\.js"):
        testing.start_broker()


def test_a_crash_at_the_start_is_quoted_even_if_standard_error_is_closed(tmp_path, monkeypatch):
    (program := tmp_path / "flowbus").write_text("#!/usr/bin/env node\nrequire('./lost');")
    program.chmod(0o755)
    with (tmp_path / "log").open("w") as closed:
        monkeypatch.setattr(sys, "stderr", closed)
    with pytest.raises(flowbus.FlowbusError, match="Cannot find module"):
        testing.start_broker(program=program)
