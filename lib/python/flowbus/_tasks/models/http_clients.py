"""The httpx clients of one attempt. Their transport hands each request to the line's loop.

There a second client sends it. So blocking and async clients share all logic, and the end of the attempt
aborts the calls of both. Proxies need that second client too: httpx ignores them beside a custom transport.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Iterator
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.secrets import remember_credentials
from ..._ground.threads import line_loop, on_line, wait
from ..attempts.attempt import Attempt
from ..durable.durable import Durable
from ..durable.scopes import entered_scopes, is_in_handler
from ..quotas import Quota, check_quota
from .growing_json import GrowingJson
from .model_answers import AnswerStore
from .model_call import ModelCall, Route
from .other_requests import OtherRequests
from .paid_request import PaidRequest, read_request
from .spending import Spending

_NETWORK_OPTIONS = ("verify", "cert", "trust_env", "http1", "http2", "proxy", "mounts", "limits", "transport")
# An attempt keeps the last request of this many conversations.
_MOST_PARSERS = 32


class HttpClients:
    def __init__(self, attempt: Attempt, spending: Spending) -> None:
        self._attempt, self._spending = attempt, spending
        self._answers = AnswerStore(attempt.durable) if attempt.durable else None
        self._others: OtherRequests | None = None
        # By the name of a conversation.
        self._parser_of = functools.lru_cache(_MOST_PARSERS)(lambda _name: GrowingJson())
        self._open: dict[Route, Any] = {}
        # By module: the sender of all clients without options for the network. Each name has its own client.
        self._shared: dict[Any, Any] = {}
        self._calls: set[asyncio.Task[None]] = set()

    def make(
        self,
        httpx: Any,
        name: str | None,
        quota: Quota | None,
        by_position: bool,
        keep_prompts: bool,
        sync: bool,
        options: dict[str, Any],
    ) -> Any:
        """Any thread may call this."""
        if not hasattr(httpx, "AsyncBaseTransport"):
            check.refuse("The first argument", "the module httpx or httpx2", httpx)
        if quota is not None:
            check_quota(quota)
        given = {name: options.pop(name) for name in _NETWORK_OPTIONS if name in options}
        for transport in filter(None, [given.get("transport"), *(given.get("mounts") or {}).values()]):
            if not isinstance(transport, httpx.AsyncBaseTransport):
                check.refuse("A transport", "async, also for a blocking client", transport)
        # These defaults are those of the vendors' own clients. httpx would give a model five seconds.
        options = {"timeout": httpx.Timeout(600, connect=5), "follow_redirects": True, **options}
        network = None if given else self._shared.get(httpx)
        if network is None:
            limits = httpx.Limits(max_connections=1000, max_keepalive_connections=100)
            network = httpx.AsyncClient(**{"limits": limits, **(given or {"verify": _default_tls(httpx)})})
            network = network if given else self._shared.setdefault(httpx, network)
        route = Route(
            self._attempt,
            self._spending,
            self._answers,
            name,
            quota,
            by_position,
            keep_prompts,
            httpx,
            network,
            entered_scopes.get(),
        )
        client = (httpx.Client if sync else httpx.AsyncClient)(
            transport=_transport(httpx)(self, route), **options
        )
        self._open[route] = client
        self._attempt.on_end = self._end
        return client

    async def start(self, route: Route, request: Any) -> tuple[int, Any, ModelCall | bytes]:
        """The status, the headers, and the body or its source."""
        if self._attempt.ended is not None:
            raise self._attempt.ended.copy()
        paid, durable = read_request(request, self._parser_of(route.name).parse), self._attempt.durable
        # A replay skips a finished step, and with it the requests inside it.
        if paid and paid.api == "other" and durable and not _is_in_step(durable, route):
            self._others = self._others or OtherRequests(durable)
            return await self._others.respond(request, lambda: self._call(route, request, paid))
        call = self._call(route, request, paid)
        try:
            status, headers = await call.head()
            return status, headers, await call.read() if call.is_whole else call
        except asyncio.CancelledError:
            await call.close()
            raise

    def _call(self, route: Route, request: Any, paid: PaidRequest | None) -> ModelCall:
        call = ModelCall(route, request, paid)
        self._calls.add(call.running)
        call.running.add_done_callback(self._calls.discard)
        return call

    async def close(self, route: Route) -> None:
        if self._open.pop(route, None) is not None and route.network is not self._shared.get(route.httpx):
            await route.network.aclose()

    async def _end(self, last: Event | None) -> None:
        self._parser_of.cache_clear()
        for call in self._calls:
            call.cancel()
        await asyncio.gather(*self._calls, return_exceptions=True)
        for route, client in list(self._open.items()):
            with contextlib.suppress(Exception):  # A user's transport must not hold back the last step.
                await self.close(route)
                await client.aclose() if hasattr(client, "aclose") else client.close()
        for network in list(self._shared.values()):
            await network.aclose()
        await self._spending.until_reported()
        has_raised = last is not None and last["kind"] == "failed" and "cause" not in last["failure"]
        if self._answers and has_raised and not self._attempt.has_external_failure:
            with contextlib.suppress(FlowbusError):
                await self._answers.forget()


def _is_in_step(durable: Durable, route: Route) -> bool:
    """A vendor's client may upload in threads without a context. Then the step that has made it counts."""
    return bool(durable.around) or not (is_in_handler.get() or durable.running.isdisjoint(route.scopes))


@functools.cache
def _default_tls(httpx: Any) -> Any:
    """Loading the authorities for each task would block its handler's loop."""
    return httpx.create_ssl_context()


@functools.cache
def _transport(httpx: Any) -> Any:
    """httpx accepts only subclasses of its own classes."""

    class Body(httpx.SyncByteStream, httpx.AsyncByteStream):  # type: ignore[misc]
        def __init__(self, call: ModelCall) -> None:
            self._call, self._read = call, on_line(call.read)

        def __iter__(self) -> Iterator[bytes]:
            while not self._call.is_read and (part := wait(self._read())):
                yield part

        async def __aiter__(self) -> AsyncIterator[bytes]:
            while not self._call.is_read and (part := await self._read()):
                yield part

        async def aclose(self) -> None:
            if not self._call.running.done():
                await on_line(self._call.close)()

        def close(self) -> None:
            # A finalizer may call this on any thread, so it must not block.
            asyncio.run_coroutine_threadsafe(self._call.close(), line_loop())

    class Transport(httpx.BaseTransport, httpx.AsyncBaseTransport):  # type: ignore[misc]
        def __init__(self, clients: HttpClients, route: Route) -> None:
            self._clients, self._route = clients, route

        def handle_request(self, request: Any) -> Any:
            request.read()
            return wait(self.handle_async_request(request))

        async def handle_async_request(self, request: Any) -> Any:
            await request.aread()
            remember_credentials(request.headers.items())
            status, headers, body = await on_line(self._clients.start)(self._route, request)
            if isinstance(headers, dict):  # A stored header need not be ASCII.
                headers = httpx.Headers(headers, encoding="utf-8")
            stream = httpx.ByteStream(body) if isinstance(body, bytes) else Body(body)
            return httpx.Response(status, headers=headers, stream=stream)

        def close(self) -> None:
            asyncio.run_coroutine_threadsafe(self.aclose(), line_loop())

        async def aclose(self) -> None:
            await on_line(self._clients.close)(self._route)

    return Transport
