"""`connect` and `Bus`, which puts the parts together."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import functools
import os
import zlib
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterable, Mapping, Sequence
from ssl import SSLContext
from typing import Any

from ._connection.dial import Addresses, checked_token, tls_context
from ._connection.directory import Directory
from ._connection.line import Line, Settings
from ._errors import FlowbusError
from ._ground import checks as check
from ._ground.content import dumps
from ._ground.encryption import Key, Keyring
from ._ground.signals import at_first_signal
from ._ground.threads import Handler, caller_loop, log, on_line, wait
from ._ground.trace import Tracing
from ._mailboxes import Consumers
from ._receiving.receiving import Receiving
from ._receiving.subscriptions import Subscriptions
from ._sending import Sending
from ._tasks.asking import asking, resolving, usage_sums
from ._tasks.asking import schedules as _schedules
from ._tasks.asking import turns as _turns
from ._tasks.asking.handles import Scope
from ._tasks.base.task_calls import PATIENCE, TaskCalls
from ._tasks.quotas import Quota, QuotaTicket
from ._tasks.state import state as _state
from ._tasks.working import working
from ._tasks.working.sticky import checked_host
from ._tasks.working.working import Workers

# None would also come from a variable that is not set, and must not turn encryption off.
_NO_KEY: Any = object()

_open: set[Line] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_open.clear)


def _inherits_name() -> bool:
    """Whether the variables that name the agent come from a parent process that uses this package too."""
    given = os.environ.get("FLOWBUS_AGENT_ID", "") + os.environ.get("FLOWBUS_TOKEN", "")
    # A parent that gives its child other values means them for that child.
    owner = f"_FLOWBUS_OWNER_{zlib.crc32(os.fsencode(given)):X}"
    return bool(given) and os.environ.setdefault(owner, str(os.getpid())) != str(os.getpid())


_inherits_name()  # Leaves the mark now, because a pool of processes may start before the first `connect`.


class Bus(Sending, Receiving):
    """An agent's connection to the bus. `connect` makes one. Any thread and any event loop may use it."""

    def __init__(self, line: Line) -> None:
        self._line = line
        self._stopped = asyncio.Event()
        self._failure: FlowbusError | None = None
        self._directory, self._consumers = Directory(line), Consumers(line)
        self._calls = TaskCalls(line)
        """Handlers and quotas act in the agent's own name, whoever owns the tasks that it submits."""
        self._scope = Scope(self._calls)
        self._workers = Workers(self._calls, self._consumers, self._directory, self._fail)
        self._subscriptions = Subscriptions(line, self._consumers, self._directory)
        super().__init__(line, self._directory, self._subscriptions)
        line.on_end.append(lambda _: self._stopped.set())

    task = asking.task
    tasks = asking.tasks
    find_task = asking.find_task
    budget = asking.budget
    usage = usage_sums.usage
    turns = _turns.turns
    resolve = resolving.resolve
    state = _state.state
    schedule = _schedules.schedule
    schedules = _schedules.schedules
    unschedule = _schedules.unschedule
    work = working.work

    def quota(
        self, quota: Quota, *, tokens: float = 0, priority: check.Priority | None = None
    ) -> QuotaTicket:
        """Use it in `async with`, or in `with` where code may block. It waits until the quota has room.

        Args:
            tokens: An estimate, which `ticket.used` can correct.
            priority: Urgent waiters go first.
        """
        lane = check.priority(priority) or self._line.hello.get("priority")
        return QuotaTicket(self._calls, quota, tokens, {"priority": lane})

    async def _act_as(self, owner: str) -> None:
        """A broker that refuses the owner should fail the start of a program, and not its first task."""
        self._scope = Scope(self._calls.on_behalf({"as": owner}))
        try:
            await self._scope.calls.call({"op": "tasks", "id": owner}, patience=PATIENCE)
        except BaseException:
            await self._line.close()
            raise

    def _fail(self, error: FlowbusError) -> None:
        """A decorator has no caller to tell, so `serve` raises its error."""
        if error.code == "CLOSED":  # The user has closed the bus before the broker's answer.
            return
        log.error("%s: %s", self.agent_id, error)
        self._failure = self._failure or error
        self._stopped.set()

    @property
    def agent_id(self) -> str:
        """The agent's name. It stays through reconnects."""
        return self._line.agent_id

    @property
    def protocol(self) -> int:
        """The protocol number of the latest broker. It rises with each release that adds to the wire."""
        return int(self._line.welcome["protocol"])

    @property
    def connected(self) -> bool:
        """Whether the bus has a connection now. Without one, calls wait for the next."""
        return self._line.connected

    async def serve(self, *, grace: float | None = None) -> None:
        """Waits for SIGTERM or SIGINT, and then calls `drain(timeout=grace)`.

        A second signal ends the program at once. Outside the main thread, only `close` ends the wait.
        Raises the reason if the bus ends for good, such as AGENT_REPLACED.
        """
        with at_first_signal(self._stop):
            await self._serve(grace)

    def _stop(self) -> None:
        self._line.loop.call_soon_threadsafe(self._stopped.set)

    @on_line
    async def _serve(self, grace: float | None) -> None:
        if grace is not None:
            check.seconds("grace", grace)
        await self._stopped.wait()
        if self._line.ended is None:
            log.info("%s finishes its running work. A second signal ends it at once.", self.agent_id)
            if not await self.drain(timeout=grace) and self._line.ended is None:
                log.warning("%s gives up the work that still runs after %g s.", self.agent_id, grace)
        if self._line.ended is not None and self._line.ended.code != "CLOSED":
            raise self._line.ended.copy()
        if self._failure is not None:
            raise self._failure.copy()

    @on_line
    async def drain(self, *, timeout: float | None = None) -> bool:
        """Waits for the running handlers, and takes only their subtasks. Returns False at the timeout."""

        async def finish() -> None:
            await asyncio.gather(*(hook() for hook in self._line.on_drain))
            await self._line.flush(None)

        if timeout is not None:
            check.seconds("timeout", timeout)
        self._line.check_open()
        done, _ = await asyncio.wait([self._line.spawn(finish())], timeout=timeout)
        return any(not task.cancelled() and task.exception() is None for task in done)

    @on_line
    async def close(self) -> None:
        """Ends the connection once the broker has all that was sent. Running work goes to other agents."""
        await self._line.close()

    async def __aenter__(self) -> Bus:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        state = "closed" if self._line.ended else "connected" if self.connected else "reconnecting"
        return f"<flowbus.Bus {self.agent_id} {state}>"


class Connecting(Coroutine[Any, Any, Bus]):
    """What `connect` returns. Await it, or use it in `async with`."""

    def __init__(self, settings: Callable[[bool], Settings]) -> None:
        self._settings = settings
        self._steps: Generator[Any, Any, Bus] | None = None

    @on_line
    async def open(self, *, is_blocking: bool = False) -> Bus:
        line = Line(self._settings(is_blocking), is_blocking=is_blocking)
        bus = Bus(line)
        await line.open()
        if line.owner is not None:
            await bus._act_as(line.owner)
        _open.add(line)
        line.on_end.append(lambda _: _open.discard(line))
        return bus

    def __await__(self) -> Generator[Any, None, Bus]:
        self._steps = self._steps or self.open().__await__()
        return self._steps

    # `asyncio.run` and `create_task` take only a coroutine, which has these three methods.
    def send(self, value: Any) -> Any:
        return self.__await__().send(value)

    def throw(self, *error: Any) -> Any:
        return self.__await__().throw(*error)

    def close(self) -> None:
        self.__await__().close()

    async def __aenter__(self) -> Bus:
        self._bus = await self.open()
        return self._bus

    async def __aexit__(self, *_: object) -> None:
        await self._bus.close()


def connect(
    url: str | Sequence[str] | None = None,
    *,
    agent_id: str | None = None,
    owner: str | None = None,
    host: str | None = None,
    agent_type: str | None = None,
    capabilities: Iterable[str] = (),
    metadata: Mapping[str, Any] | None = None,
    priority: check.Priority | None = None,
    token: str | Callable[[], str | Awaitable[str]] | None = None,
    ca_file: str | os.PathLike[str] | None = None,
    ssl: SSLContext | None = None,
    encryption_key: Key | Sequence[Key] = _NO_KEY,
    replace: bool = True,
    reconnect: bool = True,
    learn_addresses: bool = True,
    wait_for_broker: float = 0.0,
    connect_timeout: float = 10.0,
    heartbeat_interval: float | None = None,
    open_telemetry: bool = True,
) -> Connecting:
    """Connects an agent. Use the result in `async with`, or await it and call `close` later.

    Args:
        url: One URL or several. Default: FLOWBUS_URL, or ws://127.0.0.1:8081.
        agent_id: The agent's name. Default: FLOWBUS_AGENT_ID, the name that the token gets, or a random name.
        owner: The name under which this agent's tasks and schedules are stored. All instances with one owner
            share them, and each keeps an `agent_id` of its own. Default: the `agent_id`. Without one, ids
            belong to the token's subject, or else to all agents without a name.
        host: Where this agent runs, for `Bus.work` with `sticky`. Default: the machine's name.
        agent_type: The kind of agent, for the directory.
        capabilities: What the agent can do. `Bus.work` adds to them.
        metadata: Up to 4 KiB of JSON for the directory.
        priority: The default priority of the agent's messages.
        token: A string, or a function that gives a fresh token for each connection and renewal.
            Default: FLOWBUS_TOKEN.
        ca_file: The PEM file of a private authority for wss://. Only that authority is then trusted.
            Default: FLOWBUS_CA_FILE.
        ssl: An `ssl.SSLContext`, in place of `ca_file`.
        encryption_key: Encrypts payloads and the contents of tasks. It is 32 bytes, or their base64.
            Of a list, the first key encrypts and all decrypt. With "plain" first, the bus only decrypts.
            None is refused.
        replace: With False, a name that has a connection gives AGENT_ID_TAKEN.
        reconnect: With False, the bus ends with its first connection.
        learn_addresses: Whether to use the addresses of other nodes, which the broker announces.
            With False, a busy bus does not move to its mailbox's node either.
        wait_for_broker: Seconds to keep trying at the start. With 0, each URL is tried once.
        connect_timeout: Seconds for one attempt to connect.
        heartbeat_interval: After three silent intervals, the bus connects anew. Default: the broker's.
        open_telemetry: With False, the bus records no spans, even if the program has a tracer provider.
    """
    # A child process must not replace its parent. It gets a free name, because the parent may only launch it.
    yields_name = agent_id is None and _inherits_name()
    # With this variable, a child that uses the TypeScript SDK would take the name.
    os.environ.pop("FLOWBUS_SUPERVISED", None)
    # A supervisor names its worker. A second bus of that worker would replace the first under this name.
    if agent_id is None and all(
        line.wanted_name != os.environ.get("FLOWBUS_AGENT_ID") for line in tuple(_open)
    ):
        agent_id = os.environ.get("FLOWBUS_AGENT_ID") or None
    if ca_file is None and ssl is None:
        ca_file = os.environ.get("FLOWBUS_CA_FILE") or None
    hello = check.given(
        agentId=None if agent_id is None else check.name("agent_id", agent_id),
        agentType=None if agent_type is None else check.name("agent_type", agent_type),
        capabilities=check.texts("capabilities", capabilities, 64),
        metadata=metadata,
        priority=check.priority(priority),
        heartbeatInterval=check.millis("heartbeat_interval", heartbeat_interval, 3600),
        replace=bool(replace) and not yields_name,
        addresses=True,
        invitations=bool(learn_addresses and reconnect),
        largePayloads=True,
        keepJobs=True,
    )
    if metadata is not None and (not isinstance(metadata, Mapping) or len(dumps(metadata)) > 4096):
        check.refuse("metadata", "a dict of at most 4096 bytes as JSON", metadata)
    source = os.environ.get("FLOWBUS_TOKEN") or None if token is None else token
    fixed = None if source is None or callable(source) else checked_token(source)
    addresses = Addresses(
        os.environ.get("FLOWBUS_URL") or "ws://127.0.0.1:8081" if url is None else url, bool(learn_addresses)
    )
    tls = tls_context(ca_file, ssl)
    if encryption_key is None:
        advice = "Check the variable that it comes from, or leave the argument out."
        raise FlowbusError("BAD_OPTION", f"encryption_key is None. {advice}")
    keys = Keyring(None if encryption_key is _NO_KEY else encryption_key)
    tracing = _installed_tracing() if open_telemetry else None
    if owner is not None:
        check.name("owner", owner)
    checked_host(host)
    check.seconds("connect_timeout", connect_timeout, 0.001)
    check.seconds("wait_for_broker", wait_for_broker)

    def settings(is_blocking: bool) -> Settings:
        tokens = Handler(source, None if is_blocking else caller_loop()) if callable(source) else fixed
        return Settings(
            addresses,
            dict(hello),
            tokens,
            tls,
            connect_timeout,
            wait_for_broker,
            reconnect,
            keys,
            yields_name,
            owner,
            tracing,
            host,
        )

    return Connecting(settings)


@atexit.register
def _close_forgotten() -> None:
    """A goodbye lets the broker give their work to others at once, and counts as no failure."""

    async def close_all() -> None:
        await asyncio.gather(*(line.close() for line in _open))

    if _open:
        with contextlib.suppress(FlowbusError, RuntimeError, KeyboardInterrupt):
            wait(close_all())


@functools.cache
def _installed_tracing() -> Callable[[Line], Tracing] | None:
    """None without OpenTelemetry. Only `connect` looks for it, so `import flowbus` stays quick."""
    try:
        from ._spans import Spans
    except ImportError:
        return None
    return Spans
