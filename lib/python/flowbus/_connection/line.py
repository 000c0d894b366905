"""The line to the broker: one connection after another, under one name.

Any thread may call `handler`, `soon`, `check_open` and `require`. All else runs on the line's loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import secrets
import ssl
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import SplitResult

from websockets.asyncio.client import ClientConnection
from websockets.exceptions import ConnectionClosed

from .._errors import FlowbusError
from .._ground.content import Content, message_of
from .._ground.encryption import Keyring
from .._ground.repeating import backoff, is_outage, jittered, outage_pause
from .._ground.threads import Handler, R, caller_loop, line_loop, log
from .._ground.trace import Tracing
from .calls import Call, Calls, Event, window_of
from .dial import (
    Addresses,
    dial,
    error_of,
    fetch_token,
    offered_name,
    only_serving,
    open_spare,
    own_name,
    serves,
    shown,
    subject_of,
)
from .outbox import Outbox
from .owner import for_instance, owner_for
from .silence import LOOK_INTERVAL, Awaited, Silence

__all__ = ["CALL_TIMEOUT", "Event", "Line", "Settings", "pause_after"]


Repeat = bool | Callable[[FlowbusError], bool]

CALL_TIMEOUT = 30.0
# Another attempt to connect would only repeat these errors.
_FINAL = (
    "BAD_HELLO",
    "BROKER_TOO_OLD",
    "BAD_JSON",
    "FORBIDDEN",
    "AGENT_ID_TAKEN",
    "AGENT_REPLACED",
    "OVERSIZED",
)
_TOKEN_REFUSED = ("UNAUTHORIZED", "TOKEN_EXPIRED", "TOKEN_REVOKED")
# One node may have another secret, and all may refuse a good token while secrets change.
_MOST_REFUSALS = 8
# A connection that ends sooner (s) is flapping, and does not reset the backoff.
_STABLE_AFTER = 5.0
_CLOSE_TIMEOUT = 2.0
# The wait before each round of a search for another node doubles between these limits (s).
_FIRST_WAIT = 1.0
_LONGEST_WAIT = 8.0
# Each move doubles the first wait, until the agent has stayed for this long (s). So it cannot flap.
_SETTLED = 60.0
# After each move to a mailbox's node, invitations are ignored for a time that doubles between these (s).
_FIRST_REST = 60.0
_LONGEST_REST = 3600.0
# Each step of such a move may take this long (s).
_MOVE_STEP = 1.5
# Its welcome may take this long (s). The agent can then still reach another node while its jobs wait.
_ARRIVAL_TIME = 3.0
_POLL = 0.005


def pause_after(failures: int, most: float) -> float:
    """A random wait, so that the agents of a lost broker do not return all at once."""
    return jittered(backoff(failures, 0.1, most), 0)


@dataclass(frozen=True)
class Settings:
    addresses: Addresses
    hello: Event
    token: str | Handler | None
    tls: ssl.SSLContext | None
    connect_timeout: float
    wait_for_broker: float
    reconnect: bool
    keys: Keyring
    yields_name: bool
    """If the name in `hello` is taken, the line connects as if it had been given none."""
    owner: str | None = None
    tracing: Callable[[Line], Tracing] | None = None
    host: str | None = None


class Line:
    def __init__(self, settings: Settings, *, is_blocking: bool) -> None:
        self.loop = line_loop()
        self.hello = settings.hello
        """The fields of the next hello. A part that changes the agent's record changes them too."""
        self.keys, self.host = settings.keys, settings.host
        self.tracing = settings.tracing(self) if settings.tracing else Tracing()
        self.wanted_name: str | None = settings.hello.get("agentId")
        """The name that the user gave. The broker may add the digest of the token's subject."""
        self.owner: str | None = None
        """The full name of the owner, from the first connection on."""
        self.welcome: Event = {}
        self.number = 0
        """Counts the connections."""
        self.broke_at = self.reconnected_at = -math.inf
        self.ended: FlowbusError | None = None
        self.on_connect: list[Callable[[], object]] = []
        """These run after each welcome, and before the calls that waited are sent."""
        self.on_disconnect: list[Callable[[], object]] = []
        self.on_end: list[Callable[[FlowbusError], object]] = []
        """These run once, with CLOSED or with the reason why the line has given up."""
        self.on_drain: list[Callable[[], Awaitable[object]]] = []
        """Each takes no more work, and returns when its running work has ended."""
        self.takes_jobs: Callable[[], bool] = lambda: False
        self.has_live_subscriptions: Callable[[], bool] = lambda: False
        self.has_subscriptions: Callable[[], bool] = lambda: False
        self._settings = settings
        self._is_blocking = is_blocking
        self._calls = Calls()
        self._listeners: defaultdict[str, list[Callable[[Event], object]]] = defaultdict(list)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._socket: ClientConnection | None = None
        self._url = settings.addresses.all()[0]
        self._outbox: Outbox
        self._token: str | None = None
        self._silent_beats = 0
        self._silence = Silence()
        self._silent_url: SplitResult | None = None
        """The last node that fell silent. It is tried last, because it may take all of `connect_timeout`."""
        self._trouble: str | None = None
        self._pausing = 0
        self._farewell: FlowbusError | None = None
        self._renewal: asyncio.Task[None] | None = None
        self._search: asyncio.Task[None] | None = None
        self._first_wait = _FIRST_WAIT
        self._target: SplitResult | None = None
        self._invitation: asyncio.Task[None] | None = None
        self._spare: ClientConnection | None = None
        """Leads to `_target`, from the consent to an invitation until its hello."""
        self._is_moving = False
        self._moves = 0
        self._rests_until = -math.inf
        self._closing: asyncio.Task[None] | None = None

    @property
    def agent_id(self) -> str:
        return str(self.hello["agentId"])

    @property
    def connected(self) -> bool:
        return self._socket is not None

    def handler(self, function: Callable[..., Any], option: str = "The handler") -> Handler:
        """Binds a function of the user to the caller's loop. A blocking bus may block that loop."""
        return Handler(function, None if self._is_blocking else caller_loop(), option)

    def soon(self, function: Callable[[], object]) -> None:
        """Runs `function` on the line's loop, before any call that this thread makes later."""
        self.check_open()
        self.loop.call_soon_threadsafe(function)

    def check_open(self) -> None:
        if self.ended is not None:
            raise self.ended.copy()
        if self.loop is not line_loop():
            raise FlowbusError("CLOSED", "This bus belongs to the parent process. Connect a new one here.")

    @property
    def http_url(self) -> str:
        return shown(self._url).replace("ws", "http", 1)

    def spawn(self, work: Coroutine[Any, Any, R]) -> asyncio.Task[R]:
        """Runs `work` in the background until the line ends. Its failure is logged."""
        task = self.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._reap)
        return task

    def _reap(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None and self.ended is None:
            log.error("Background work of %s failed.", self.agent_id, exc_info=task.exception())

    def listen(self, op: str, listener: Callable[[Event], object]) -> None:
        """`listener` gets each event with this op that answers no call. It must not block."""
        self._listeners[op].append(listener)

    def send(self, op: Event, content: Content | None = None) -> bool:
        """Sends a small operation that needs no answer. Without a connection, it returns False."""
        if self._socket is None or self._spare is not None:
            return False
        self._outbox.put(message_of(op, content))
        return True

    def start(
        self,
        op: Event,
        *,
        timeout: float | None = CALL_TIMEOUT,
        again: bool = False,
        bound: bool = False,
        content: Content | None = None,
        each: Callable[[Event], bool | None] | None = None,
        ahead: Sequence[bytes] = (),
    ) -> asyncio.Future[Event]:
        """Sends `op` as soon as there is a connection with room. Operations of one kind keep their order.

        If the connection breaks before the answer, the call fails with DISCONNECTED, or goes `again`.
        A `bound` call is for the present connection only. `content` must fit into the operation.
        `each` sees each answer before the line reads on. With False, it ends a read that would stay open.
        `ahead` are operations without an answer, which leave just before this one.
        """
        self.check_open()
        answer: asyncio.Future[Event] = self.loop.create_future()
        text, window = message_of(op, content), window_of(op, bool(ahead))
        call = Call(op["op"], text, answer, again and not bound, bound, each, window, ahead)
        if bound and self._socket is None:
            call.fail(_broken())
            return answer
        self._calls.add(call)
        if timeout is not None and timeout != math.inf:
            call.timer = self.loop.call_later(timeout, self._expire, call, timeout)
            answer.add_done_callback(call.end_timer)
        return answer

    def _expire(self, call: Call, timeout: float) -> None:
        if call.was_heard:
            call.was_heard = False
            call.timer = self.loop.call_later(timeout, self._expire, call, timeout)
            return
        why = "The broker is slow or holds it back" if self.connected else "The bus has no connection"
        call.fail(FlowbusError("TIMEOUT", f"The {call.kind} got no answer in time. {why}."))

    async def call(
        self,
        op: Event,
        *,
        timeout: float | None = CALL_TIMEOUT,
        repeat: Repeat = False,
        bound: bool = False,
        content: Content | None = None,
    ) -> Event:
        """Returns the answer, or raises the broker's error. See `start` and `repeating`."""
        if not repeat:
            return await self.start(op, timeout=timeout, bound=bound, content=content)
        return await self.repeating(
            lambda left: self.start(op, timeout=left, again=True, bound=bound, content=content),
            timeout=timeout,
            repeat=repeat,
        )

    async def repeating(
        self,
        attempt: Callable[[float], Awaitable[R]],
        *,
        timeout: float | None = CALL_TIMEOUT,
        repeat: Repeat = True,
    ) -> R:
        """Calls `attempt` with the seconds that are left, and again after each error that `repeat` accepts.

        True stands for `is_outage`. When the time is over, it raises the last error.
        """
        is_repeated = is_outage if repeat is True else repeat
        deadline = self.loop.time() + (math.inf if timeout is None else timeout)
        failures = 0
        while True:
            try:
                return await attempt(deadline - self.loop.time())
            except FlowbusError as error:
                pause = self.pause_for(error, failures, 1.0)
                if (
                    not (is_repeated and is_repeated(error))
                    or self.ended
                    or self.loop.time() + pause >= deadline
                ):
                    raise
            failures += 1
            await self.pause(pause)

    def pause_for(self, error: FlowbusError, failures: int, most: float) -> float:
        """The seconds before a call that has failed with `error` goes again."""
        if error.code == "MAILBOX_UNAVAILABLE":
            return min(outage_pause(failures, self._pausing), most)
        return pause_after(failures, most)

    async def pause(self, seconds: float) -> None:
        """Sleeps before a repeat. `pause_for` needs the number of calls that do so."""
        self._pausing += 1
        try:
            await asyncio.sleep(seconds)
        finally:
            self._pausing -= 1

    async def open(self) -> None:
        """Makes the first connection. Each round tries every URL once."""
        deadline = self.loop.time() + self._settings.wait_for_broker
        while True:
            try:
                socket = await self._find_broker()
                break
            except FlowbusError as error:
                if error.code == "AGENT_ID_TAKEN" and self._settings.yields_name and self.wanted_name:
                    self.wanted_name = None
                    del self.hello["agentId"]
                    continue
                if error.code in _FINAL or not error.retriable or self.loop.time() >= deadline:
                    raise
            await asyncio.sleep(pause_after(3, 0.5))
        if self._settings.owner is not None:
            self.owner = owner_for(self._settings.owner, self.agent_id, subject_of(self._token))
        self._attach(socket)
        self.spawn(self._run(socket))

    async def _find_broker(self) -> ClientConnection:
        """Connects with a fresh token. Only the first connection takes a name that the broker offers."""
        if self._spare is None:
            self._token = await fetch_token(self._settings.token)
        # The instances of an owner have one token, so its usual name would let each replace the others.
        is_instance = self._settings.owner is not None
        usual = None if is_instance else own_name(self._token)
        self.hello.setdefault("agentId", usual or f"py-{secrets.token_hex(8)}")
        try:
            return await self._try_each_url()
        except FlowbusError as error:
            name = offered_name(error, self.agent_id if is_instance else self.wanted_name)
            if name is None and is_instance and self.number == 0:
                raise for_instance(error) from None
            if name is None or self.number > 0:
                raise
        self.hello["agentId"] = name
        return await self._try_each_url()

    async def _try_each_url(self) -> ClientConnection:
        """The broker that was lost comes first, because it may keep running work."""
        hello = {"op": "hello", **self.hello, **({"token": self._token} if self._token else {})}
        urls: list[SplitResult] = sorted(self._settings.addresses.all(), key=lambda url: url != self._url)
        if self._farewell is not None and self._farewell.code in ("SHUTTING_DOWN", "HEARTBEAT_TIMEOUT"):
            urls.append(urls.pop(0))
        urls.sort(key=lambda url: url == self._silent_url)
        attempts = [(url, url) for url in urls]
        if self._target is not None:
            attempts.insert(0, (self._target, only_serving(self._target)))
            self._target = None
        errors: list[FlowbusError] = []
        for url, dialled in attempts:
            spare, self._spare = self._spare, None
            timeout = self._settings.connect_timeout if spare is None else _ARRIVAL_TIME
            try:
                socket, self.welcome = await dial(dialled, hello, self._settings.tls, timeout, spare)
            except FlowbusError as error:
                # No refusal by the target of a move is final, because the former node accepted the agent.
                if error.code in _FINAL and dialled is url:
                    raise
                errors.append(error)
            else:
                self._url = url
                return socket
        for refusal in errors:
            if refusal.code != "CONNECT_FAILED":
                raise refusal
        tried = ", ".join(error.message for error in errors)
        advice = "Check the URL, and that a broker is listening there."
        raise FlowbusError("CONNECT_FAILED", f"No broker could be reached: {tried}. {advice}")

    def _attach(self, socket: ClientConnection) -> None:
        self._socket, self._outbox, self._farewell, self._silent_beats = socket, Outbox(socket), None, 0
        self._silence, self._trouble, self._is_moving = Silence(), None, False
        if self._url == self._silent_url:
            self._silent_url = None
        self.number += 1
        if self.number > 1:
            self.reconnected_at = self.loop.time()
        # Later hellos take over the jobs of this connection, which may still look alive to the broker.
        self.hello.update(resume=True, replace=True)
        log.info("%s is connected to %s.", self.agent_id, shown(self._url))
        self._calls.connected(self._outbox.put, self.welcome["maxPayload"])
        self._tell(self.on_connect)
        self._calls.resume()

    async def _run(self, socket: ClientConnection) -> None:
        failures = 0
        while True:
            began = self.loop.time()
            error = await self._read(socket)
            if self._closing is not None:
                return
            if self.loop.time() - began >= _STABLE_AFTER:
                failures = 0
            refused: list[str | None] = []
            reported = None
            while self.ended is None:
                if error.code in _TOKEN_REFUSED:
                    refused = [token for token in refused if token == self._token] + [self._token]
                if self._gives_up(error, len(refused)):
                    log.error("%s has ended. %s", self.agent_id, error)
                    return self._end(error)
                if self._spare is None:
                    if error.code != reported:
                        log.warning("%s has no connection, and keeps trying. %s", self.agent_id, error)
                        reported = error.code
                    # The broker keeps a worker's tasks only for a short time, so the waits stay short.
                    await asyncio.sleep(pause_after(failures, 0.5 if failures < 40 else 2.0))
                    failures += 1
                try:
                    socket = await self._find_broker()
                    break
                except FlowbusError as failure:
                    error = failure
            if self.ended is not None:  # Before Python 3.12, `wait_for` can swallow the cancel of `_end`.
                return socket.transport.abort()
            self._attach(socket)

    def _gives_up(self, error: FlowbusError, refusals: int) -> bool:
        if error.code in ("TOKEN_EXPIRED", "TOKEN_REVOKED") and not isinstance(self._settings.token, Handler):
            return True
        return not self._settings.reconnect or error.code in _FINAL or refusals >= _MOST_REFUSALS

    async def _read(self, socket: ClientConnection) -> FlowbusError:
        """Serves one connection, and returns the reason for its end."""
        helpers = [self.spawn(self._beat(socket)), self.spawn(self._watch(socket))]
        try:
            while True:
                text = await socket.recv()
                self._silent_beats, self._silence.stage = 0, "heard"
                try:
                    self._receive(_parse(text))
                except Exception:
                    log.exception("%s could not take an event of the broker.", self.agent_id)
        except ConnectionClosed:
            return self._farewell or FlowbusError("DISCONNECTED", f"The line to {shown(self._url)} broke.")
        finally:
            for task in filter(None, [*helpers, self._renewal, self._search, self._invitation]):
                task.cancel()
            self._search = None
            socket.transport.abort()
            self._socket, self.broke_at = None, self.loop.time()
            self._calls.broken(_broken() if self._closing is None else _closed())
            self._tell(self.on_disconnect)

    async def _beat(self, socket: ClientConnection) -> None:
        # Beats are counted, not timed. So a process that was suspended does not blame the broker.
        while self._silent_beats <= 3:
            await asyncio.sleep(self.welcome["heartbeatInterval"] / 1000)
            self._silent_beats += 1
            self.send({"op": "ping"})
        self._leave_silent(socket, "The broker was silent for three heartbeats.")

    async def _watch(self, socket: ClientConnection) -> None:
        """Leaves a node that answers no ping, well before the heartbeat would."""
        while True:
            await asyncio.sleep(LOOK_INTERVAL)
            step = self._silence.look(self._awaited(), self.has_live_subscriptions())
            if step == "ping":
                self.send({"op": "ping"})
            elif step == "search":
                self._begin_search()
            elif step == "give up":
                return self._leave_silent(socket, "The broker answered no ping while a call waited.")

    def _awaited(self) -> Awaited:
        if "replicas" not in self.welcome and len(self._settings.addresses.all()) == 1:
            return None
        return "answer" if self._calls.is_waiting else "jobs" if self.takes_jobs() else None

    def _leave_silent(self, socket: ClientConnection, why: str) -> None:
        self._silent_url, self._farewell = self._url, FlowbusError("HEARTBEAT_TIMEOUT", why)
        socket.transport.abort()

    def _receive(self, event: Event) -> None:
        op = event["op"]
        error = error_of(event) if op in ("error", "goaway") else None
        if op == "goaway" or event.get("fatal"):
            self._farewell = error
        elif self._calls.answered(event, error):
            return
        elif op == "addresses":
            self._settings.addresses.learn(event["urls"], self._url)
            self._trouble = event.get("trouble")
            if self._trouble is not None:
                self._begin_search()
            elif self._search is not None:
                self._search.cancel()
                self._search = None
        elif op == "invite":
            if self._invitation is None or self._invitation.done():
                self._invitation = self.spawn(self._follow_invitation(event["url"]))
        elif op == "warning" and event["code"] == "TOKEN_EXPIRING":
            if self._renewal is not None:
                self._renewal.cancel()
            self._renewal = self.spawn(self._renew(event["expiresIn"] / 1000))
        elif op in ("error", "warning"):
            log.warning("The broker tells %s: %s: %s", self.agent_id, event["code"], event["message"])
        self._tell(self._listeners.get(op, []), event)

    def _begin_search(self) -> None:
        if self._settings.reconnect and (self._search is None or self._search.done()):
            self._search = self.spawn(self._move_away())

    def _must_leave(self) -> bool:
        is_leaving = self._closing is not None or self._spare is not None
        return not is_leaving and (self._trouble is not None or self._silence.stage == "silent")

    async def _move_away(self) -> None:
        """Stays connected until it has found a node that can serve, and then reconnects there."""
        if self.loop.time() - self.reconnected_at > _SETTLED:
            self._first_wait = _FIRST_WAIT
        wait, socket = self._first_wait, self._socket
        while socket is not None and socket is self._socket and self._must_leave():
            await asyncio.sleep(jittered(wait))
            # The present URL is tried too, because it may be that of a load balancer.
            urls = self._settings.addresses.all()
            for url in sorted(urls, key=lambda url: (url == self._url, url == self._silent_url)):
                # The node may recover while another is probed.
                if self._must_leave() and await serves(url, self._settings.tls) and self._must_leave():
                    self._target = url
                    self._first_wait = backoff(1, self._first_wait, math.inf)
                    if self._silence.stage == "silent":
                        return self._leave_silent(socket, "The broker is silent, while another node answers.")
                    self._farewell = FlowbusError("DISCONNECTED", f"Its node cannot serve: {self._trouble}")
                    return socket.transport.abort()
            wait = backoff(1, wait, _LONGEST_WAIT)

    async def _follow_invitation(self, address: str) -> None:
        """Moves to its mailbox's node, if tasks are all that it has. It first opens a socket there."""
        url, socket = self._settings.addresses.find(address), self._socket
        if url is None or socket is None or self.loop.time() < self._rests_until or self.has_subscriptions():
            return
        try:
            await asyncio.wait_for(self._prove_token(), _MOVE_STEP)
        except (FlowbusError, asyncio.TimeoutError):
            return
        if (spare := await open_spare(url, self.agent_id, self._settings.tls)) is None:
            return
        try:
            deadline = self.loop.time() + _MOVE_STEP
            while not self._calls.are_all_repeated:
                if self.loop.time() > deadline:
                    return
                await asyncio.sleep(_POLL)
            if self.has_subscriptions() or self._closing is not None or spare.transport.is_closing():
                return
            self.send({"op": "move"})
            self._calls.hold()
            self._target, self._spare, self._is_moving = url, spare, True
        finally:
            if self._spare is None:
                spare.transport.abort()
        self._rests_until = self.loop.time() + backoff(self._moves, _FIRST_REST, _LONGEST_REST)
        self._moves += 1
        # The broker's goaway cancels this wait.
        await asyncio.sleep(_MOVE_STEP)
        socket.transport.abort()

    async def _prove_token(self) -> None:
        """Raises if a hello would be refused. A connection may outlive its token, or the token's secret."""
        if (token := await fetch_token(self._settings.token)) is not None:
            await self.call({"op": "renew", "token": token}, bound=True)
            self._token = token

    async def _renew(self, left: float) -> None:
        """Tries until the broker accepts a new token, or ends the connection."""
        if not isinstance(self._settings.token, Handler):
            advice = "To renew tokens, pass a function as token to connect()."
            return log.warning("The token of %s expires in %.0f s. %s", self.agent_id, left, advice)
        for failures in range(2, 1 << 30):
            try:
                token = await fetch_token(self._settings.token)
                # A function with a cache returns the old token until shortly before its expiry.
                if token != self._token:
                    await self.call({"op": "renew", "token": token}, bound=True)
                    self._token = token
                    return
            except FlowbusError as error:
                log.warning("%s keeps trying to renew its token. %s", self.agent_id, error)
            await asyncio.sleep(pause_after(failures, 5.0))

    def _tell(self, hooks: list[Callable[..., object]], *args: object) -> None:
        for hook in tuple(hooks):
            try:
                hook(*args)
            except Exception:
                log.exception("A part of %s failed.", self.agent_id)

    async def flush(self, patience: float | None) -> None:
        """Waits for the answers to all that was sent to others, or until none has come for `patience`."""
        left = set(self._calls.unanswered("publish", "send", "reply", "task", "step", "ack", "nack"))
        while left:
            answered, left = await asyncio.wait(left, timeout=patience)
            if not answered:
                return

    async def close(self) -> None:
        if self.loop is not line_loop():  # A forked process leaves its parent's connection alone.
            return
        # The calls that wait for the end of a move can leave only over the next connection.
        deadline = self.loop.time() + _CLOSE_TIMEOUT
        while self._is_moving and self.ended is None and self.loop.time() < deadline:
            await asyncio.sleep(_POLL)
        if self._closing is None:
            self._closing = self.loop.create_task(self._close())
        await asyncio.shield(self._closing)

    async def _close(self) -> None:
        if self._socket is not None:
            await self.flush(_CLOSE_TIMEOUT)
        if self._socket is not None:
            # The broker answers the close frame when it has read all operations before it.
            self._outbox.flush()
            self.spawn(self._socket.close())
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._socket.wait_closed(), _CLOSE_TIMEOUT)
        self._end(_closed())

    def _end(self, error: FlowbusError) -> None:
        if self.ended is None:
            self.ended = error
            self._socket = None
            if self._spare is not None:
                self._spare.transport.abort()
            self._calls.broken(error, for_good=True)
            self._tell(self.on_end, error)
            for task in self._tasks:
                task.cancel()


def _closed() -> FlowbusError:
    return FlowbusError("CLOSED", "The bus was closed. Connect a new one.")


def _parse(text: str | bytes) -> Any:
    if isinstance(text, bytes):
        line, _, data = text.partition(b"\n")
        return json.loads(line.decode()) | {"data": data}
    try:
        return json.loads(text)
    except ValueError:  # Python refuses a whole number of over 4,300 digits.
        return json.loads(text, parse_int=lambda digits: (int if len(digits) <= 640 else float)(digits))


def _broken() -> FlowbusError:
    advice = "Repeat the call if that is safe."
    return FlowbusError("DISCONNECTED", f"The connection broke before the answer arrived. {advice}")
