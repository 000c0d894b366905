"""A real broker for the tests of users, like `flowbus/testing` in TypeScript. See docs/guides/testing.md."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import io
import json
import os
import queue
import re
import shutil
import subprocess
import sys
import threading
import time
import uuid
from collections import deque
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from ._errors import FlowbusError
from ._ground import checks as check
from ._ground.content import dumps
from ._ground.threads import caller_loop, wait
from ._tasks.asking.handles import BlockingTaskHandle, TaskHandle
from ._testing.check_replay import ReplayProblem, ReplayReport, check_replay, check_replay_sync

__all__ = ["Broker", "ReplayProblem", "ReplayReport", "check_replay", "check_replay_sync", "start_broker"]

_DEFAULTS = {"port": 0, "shards": 1, "logLevel": "silent", "stopDelay": 0}
# The broker has this long (s) to start, or to answer a request.
_TIME_LIMIT = 60.0
# `wake` waits this long (s) for a suspension, which is longer than the default `suspend_after`.
_WAKE_PATIENCE = 15.0
_WAKE_PAUSE = 0.025
# These hold a stack trace of Node.js with its message.
_QUOTED_LINES = 40
_HOW_TO_GET = (
    'It needs Node.js 26 or later. In a checkout of flowbus, run "npm ci && npm run build && npm pack", '
    'and then "npm i -g ./flowbus-*.tgz". Or name the ops/flowbus.js of a built checkout: '
    'as program in start_broker(), or with "pytest -o flowbus_program=<checkout>/ops/flowbus.js".'
)


class Broker:
    """A running broker, as `start_broker` returns it. A `with` block stops it."""

    def __init__(self, url: str, keeper: subprocess.Popen[bytes]) -> None:
        self.url = url
        """The URL for `connect`. With `http` in place of `ws`, it is that of the HTTP API."""
        self._keeper = keeper

    async def wake(self, task: str | TaskHandle | BlockingTaskHandle, *, token: str | None = None) -> None:
        """Skips a wait of a durable task: it ends the earliest sleep, or else lets the question time out.

        It first waits until the task exists and is suspended, which `suspend_after=0` brings about at once.
        Raises TASK_ENDED, or UNKNOWN_TASK or NO_TIMED_WAIT after 15 s.

        Args:
            task: A handle, an id or an address.
            token: An admin's token, if the broker needs tokens.
        """
        name = check.text("task", getattr(task, "address", task))
        path = f"/v1/tasks/{quote(name, safe='')}/wake?id={uuid.uuid4()}"
        deadline = time.monotonic() + _WAKE_PATIENCE
        while "code" in (answer := await asyncio.to_thread(self._post, path, token)):
            # A parent may not have submitted its subtask yet.
            if answer["code"] not in ("NO_TIMED_WAIT", "UNKNOWN_TASK") or time.monotonic() > deadline:
                raise _error_of(answer)
            await asyncio.sleep(_WAKE_PAUSE)

    def wake_sync(self, task: str | TaskHandle | BlockingTaskHandle, *, token: str | None = None) -> None:
        """The blocking form of `wake`. In an async test it would block the handlers too."""
        try:
            wait(self.wake(task, token=token))
        except FlowbusError as error:
            if error.code != "NO_TIMED_WAIT" or caller_loop() is None:
                raise
            remedy = 'wake_sync() has blocked the handlers on this event loop, so use "await wake()".'
            raise FlowbusError(error.code, f"{error.message} {remedy}") from None

    def _post(self, path: str, token: str | None) -> Any:
        """Unlike urllib, http.client ignores the proxies of the environment."""
        connection = http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=_TIME_LIMIT)
        try:
            connection.request("POST", path, headers={"authorization": f"Bearer {token}"} if token else {})
            return json.load(connection.getresponse())
        except (OSError, http.client.HTTPException) as cause:
            problem = f"The test broker does not answer: {cause}."
            raise FlowbusError("CONNECT_FAILED", f"{problem} It must be running, without TLS.") from cause
        finally:
            connection.close()

    def stop(self) -> None:
        """Returns when the broker and its temporary data directory are gone. It is safe to call twice."""
        _stop(self._keeper)

    def __enter__(self) -> Broker:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def start_broker(*, program: str | os.PathLike[str] | None = None, **settings: object) -> Broker:
    """Starts a broker with one shard, on a free port, with a temporary data directory and no log.

    It ignores the configuration file and the `FLOWBUS_` variables, and ends with this process at the latest.
    Raises BAD_CONFIG for a wrong setting or a missing program, and the other errors of `flowbus start`.

    Args:
        program: Default: `flowbus` in the nearest node_modules, or else on the PATH.
        settings: Those of docs/settings.md, as in `log_level="info"`. Give a duration its unit, as in "5s".
    """
    named = {re.sub("_(.)", lambda found: found[1].upper(), name): value for name, value in settings.items()}
    variables = {name: value for name, value in os.environ.items() if not name.startswith("FLOWBUS_")}
    keeper = subprocess.Popen(
        [sys.executable, "-I", Path(__file__).parent / "_testing/broker_keeper.py", _find(program)],
        env=variables | {"_FLOWBUS_TEST_SETTINGS": dumps(_DEFAULTS | named).decode()},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,  # It must outlive a signal to this process group, to clean up.
    )
    try:
        return Broker(_url_of(keeper), keeper)
    except BaseException:
        _stop(keeper)
        raise


def _find(program: str | os.PathLike[str] | None) -> str:
    nearby = [str(folder / "node_modules/.bin/flowbus") for folder in (Path.cwd(), *Path.cwd().parents)]
    for place in [os.fspath(program)] if program else [*nearby, "flowbus"]:
        if found := shutil.which(place):
            return found
    problem = f"The program {program or 'flowbus'}, which runs the broker, was not found or cannot be run."
    raise FlowbusError("BAD_CONFIG", f"{problem} {_HOW_TO_GET}")


def _url_of(keeper: subprocess.Popen[bytes]) -> str:
    outcomes: queue.SimpleQueue[str | FlowbusError] = queue.SimpleQueue()
    threading.Thread(target=_read_output, args=[keeper, outcomes], daemon=True).start()
    try:
        outcome = outcomes.get(timeout=_TIME_LIMIT)
    except queue.Empty:
        problem = f"The test broker has not started within {_TIME_LIMIT:g} s."
        raise FlowbusError("TIMEOUT", f'{problem} Pass log_level="debug" to see why.') from None
    if isinstance(outcome, FlowbusError):
        raise outcome
    return outcome


def _read_output(keeper: subprocess.Popen[bytes], outcomes: queue.SimpleQueue[str | FlowbusError]) -> None:
    """Reports how the start has ended, and passes the log on to standard error, where pytest captures it."""
    assert keeper.stdout is not None
    last_lines: deque[str] = deque(maxlen=_QUOTED_LINES)
    with io.TextIOWrapper(keeper.stdout, "utf-8", "replace") as lines:
        for line in lines:
            if line.startswith('{"event":"ready"'):
                outcomes.put(json.loads(line)["url"])
            elif line.startswith('{"event":"error"'):
                outcomes.put(_error_of(json.loads(line)))
            else:
                last_lines.append(line)
                with contextlib.suppress(OSError, ValueError):  # pytest closes the streams of `capsys`.
                    sys.stderr.write(line)
    problem = f"The program flowbus ended during its start: {''.join(last_lines).strip() or 'no output'}"
    outcomes.put(FlowbusError("BAD_CONFIG", f"{problem}\n{_HOW_TO_GET}"))


def _error_of(answer: dict[str, str]) -> FlowbusError:
    # The user has passed options, and does not know the file that holds them.
    message = re.sub(r"^.*flowbus-test-\w+.flowbus\.yaml: ", "", answer["message"])
    end = "" if message.endswith((".", "?")) else "."
    return FlowbusError(answer["code"], f"{message}{end} {answer.get('remedy', '')}".strip())


def _stop(keeper: subprocess.Popen[bytes]) -> None:
    if keeper.stdin is not None and not keeper.stdin.closed:
        # Closing is not enough, because a forked child of the tests may hold the pipe too.
        with contextlib.suppress(OSError), keeper.stdin:
            keeper.stdin.write(b"\n")
    keeper.wait()
