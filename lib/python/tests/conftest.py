"""Fixtures, and the hook that runs `async def` tests. The helpers themselves are in support.py."""

import asyncio
import inspect
import itertools
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from support import CHECKOUT, Broker, Child, Model, Proxy, until, until_sync

import flowbus

TIME_LIMIT = 60.0
_numbers = itertools.count(1)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "time_limit(seconds): how long an async test may take")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    marker = pyfuncitem.get_closest_marker("time_limit")
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(asyncio.wait_for(test(**arguments), marker.args[0] if marker else TIME_LIMIT))
    return True


@pytest.fixture(scope="session")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Broker]:
    """The broker that all tests share. It keeps the history of `history.**`."""
    flags = ["--shards", "4", "--min-shards", "4", "--history", "history.**", "--retry-base", "100ms"]
    with Broker(tmp_path_factory.mktemp("broker"), *flags) as shared:
        yield shared


@pytest.fixture
def url(broker: Broker) -> str:
    return broker.url


@pytest.fixture
def name() -> str:
    """A name that no other test has. It fits an agent, a capability and a topic level."""
    return f"t{next(_numbers)}x"


@pytest.fixture(scope="session")
def model_server() -> Iterator[str]:
    with Child(["node", CHECKOUT / "dist/test/support/model-server.js"]) as server:
        yield until_sync(lambda: server.find("http"))


@pytest.fixture
def model(model_server: str, name: str, monkeypatch: pytest.MonkeyPatch) -> Model:
    monkeypatch.setenv("no_proxy", "*")
    return Model(model_server, name)


@pytest.fixture
def run(url: str, name: str) -> Callable[..., Any]:
    """Runs one task to its end, and returns its record and its steps."""

    async def run(handler, **options):
        async with flowbus.connect(url) as bus:
            bus.work(name, **options)(handler)
            handle = await bus.task(flowbus.capability(name))
            await handle.result()
            return handle.record, [step async for step in handle]

    return run


@pytest.fixture
def twice(url: str, name: str) -> Callable[..., Any]:
    """Runs a handler until it waits for a note, and then replays it."""

    async def twice(handler):
        async with flowbus.connect(url) as bus:

            @bus.work(f"{name}-pause", concurrency=50)
            async def pause(task):
                await asyncio.sleep(task.data)

            async def is_waiting():
                record = await handle.refresh()
                assert record.error is None
                return (record.suspended or {}).get("for") == ["note"]

            bus.work(name, durable=True, suspend_after=0)(handler)
            handle = await bus.task(flowbus.capability(name), on_question=lambda _: "yes")
            await until(is_waiting)
            await handle.send("")
            await handle.result()

    return twice


@pytest.fixture
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def start_broker(cleanup: ExitStack, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Broker]:
    """`start_broker(*flags)` starts a broker for this test alone. It has one shard by default."""
    return lambda *flags, **options: cleanup.enter_context(
        Broker(tmp_path_factory.mktemp("broker"), *flags, **options)
    )


@pytest.fixture
def start_proxy(cleanup: ExitStack) -> Callable[[Broker], Proxy]:
    return lambda broker: cleanup.enter_context(Proxy(broker.port))


@pytest.fixture
def proxy(broker: Broker, start_proxy: Callable[[Broker], Proxy]) -> Proxy:
    """A proxy in front of the shared broker."""
    return start_proxy(broker)


@pytest.fixture
def run_python(cleanup: ExitStack, tmp_path: Path) -> Callable[..., Child]:
    """`run_python(source, url, *arguments)` starts a script. It finds `url` in FLOWBUS_URL."""

    def run(source: str, url: str, *arguments: str, **variables: str) -> Child:
        script = tmp_path / f"script_{next(_numbers)}.py"
        script.write_text(inspect.cleandoc("\n" + source))
        variables = {"FLOWBUS_URL": url, "PYTHONPATH": str(CHECKOUT / "lib/python"), **variables}
        return cleanup.enter_context(Child([sys.executable, "-u", script, *arguments], variables))

    return run


@pytest.fixture
def run_typescript(cleanup: ExitStack) -> Callable[..., Child]:
    """Like `run_python`, for a module without types that imports the SDK from 'flowbus'."""

    def run(source: str, url: str, *arguments: str, **variables: str) -> Child:
        command = ["node", "--input-type=module", "--eval", source, "--", *arguments]
        return cleanup.enter_context(Child(command, {"FLOWBUS_URL": url, **variables}, cwd=CHECKOUT))

    return run
