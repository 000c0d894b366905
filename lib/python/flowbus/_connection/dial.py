"""Opens one connection to a broker: its URL, TLS, the token and the hello."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import ipaddress
import json
import os
import random
import re
import ssl
from collections.abc import Sequence
from typing import Any
from urllib.parse import SplitResult, quote, urlsplit

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import InvalidStatus, InvalidURI

from .._errors import FlowbusError
from .._ground import checks as check
from .._ground.content import dumps
from .._ground.threads import Handler

_MOST_LEARNED = 32
_TOKEN_TIMEOUT = 10.0
_PROBE_TIMEOUT = 1.5


def _parse(url: str) -> SplitResult | None:
    with contextlib.suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("ws", "wss") and parts.hostname and parts.port != 0 and not parts.fragment:
            return parts
    return None


def _is_loopback(url: SplitResult) -> bool:
    try:
        return ipaddress.ip_address(url.hostname or "").is_loopback
    except ValueError:
        return url.hostname == "localhost"


def shown(url: SplitResult) -> str:
    """The URL without user, password and query, which do not belong in a log."""
    return f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path.rstrip('/')}"


class _Connect(connect):
    def process_redirect(self, exc: Exception) -> Exception | str:
        """The hello holds the token. So a redirect may change only the path, or switch to TLS."""
        target = super().process_redirect(exc)
        if isinstance(target, str):
            old, new = urlsplit(self.uri), urlsplit(target)
            is_upgrade = (old.scheme, new.scheme) == ("ws", "wss")
            if new.hostname != old.hostname or not (is_upgrade or _port_of(new) == _port_of(old)):
                return ValueError(f"redirected to {shown(new)}; if you trust that address, connect to it")
        return target


def _port_of(url: SplitResult) -> int:
    return url.port or (443 if url.scheme == "wss" else 80)


class Addresses:
    """The URLs that the program gave, and those that brokers have announced."""

    def __init__(self, urls: str | Sequence[str], learns: bool = True) -> None:
        self._learns = learns
        listed = urls.split(",") if isinstance(urls, str) else check.texts("url", urls, 8192)
        wanted = "a ws:// or wss:// URL, or a list of them"
        self._own = [_parse(url.strip()) or check.refuse("url", wanted, url) for url in listed or [""]]
        self._learned: list[SplitResult] = []

    def all(self) -> list[SplitResult]:
        return self._own + self._learned

    def learn(self, urls: list[str], source: SplitResult) -> None:
        if not self._learns:
            return
        # Each agent has its own order, so the agents of a lost node spread over the others.
        named = [
            _parse(url) for url in random.sample(urls, len(urls)) if not re.search(r"[^!-~]|[@?\\]", url)
        ]
        own = {shown(url) for url in self._own}
        safe = [url for url in named if url and shown(url) not in own and self._is_safe(url, source)]
        # Earlier addresses stay, because a broker that is cut off from its cluster names only itself.
        self._learned = list(dict.fromkeys(safe + self._learned))[:_MOST_LEARNED]

    def find(self, address: str) -> SplitResult | None:
        """The URL to dial for a node that a broker has named, unless `learn` has refused its address."""
        named = _parse(address)
        return named and next((url for url in self.all() if shown(url) == shown(named)), None)

    def _is_safe(self, url: SplitResult, source: SplitResult) -> bool:
        """Whether the token may go there. See "Learned addresses" in docs/access.md."""
        plain_hosts = [own.hostname for own in self._own if own.scheme == "ws"]
        if url.scheme == "wss":
            return True
        if _is_loopback(url):
            return bool(plain_hosts) and _is_loopback(source)
        return url.hostname in plain_hosts


def tls_context(ca_file: str | os.PathLike[str] | None, context: object) -> ssl.SSLContext | None:
    if context is not None:
        if not isinstance(context, ssl.SSLContext) or ca_file is not None:
            check.refuse("ssl", "an ssl.SSLContext, and given without ca_file", context)
        return context
    if ca_file is None:
        return None
    try:
        trusting = ssl.create_default_context(cafile=ca_file)
        # The file may hold an issuing authority without its root. Python 3.13 sets this flag itself.
        trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        return trusting
    except (OSError, TypeError) as cause:
        raise FlowbusError("BAD_OPTION", f"ca_file must be a PEM file, and {ca_file} gave: {cause}") from None


async def fetch_token(source: str | Handler | None) -> str | None:
    if not isinstance(source, Handler):
        return source
    asked = asyncio.ensure_future(source())
    try:
        if not (await asyncio.wait([asked], timeout=_TOKEN_TIMEOUT))[0]:
            raise TimeoutError(f"no token within {_TOKEN_TIMEOUT:g} s")
        return checked_token(asked.result())
    except Exception as cause:
        raise FlowbusError("CONNECT_FAILED", f"The token function failed: {cause!r}") from cause
    finally:
        asked.cancel()


def checked_token(token: object) -> str:
    if not isinstance(token, str) or not token.strip():
        # The message does not quote the value, which may hold a secret.
        raise FlowbusError("BAD_OPTION", "token must be a string that is not empty, or return one.")
    return token.strip()


def _part_of(token: str | None, index: int) -> dict[str, Any]:
    """The header (0) or the claims (1) of a JSON Web Token. The broker verifies the token."""
    try:
        return dict(json.loads(base64.urlsafe_b64decode(f"{token}".split(".")[index] + "==")))
    except (LookupError, TypeError, ValueError):
        return {}


def agent_of(token: str | None) -> str | None:
    """The token's `sub`, if that is a valid name."""
    sub = subject_of(token)
    return sub if isinstance(sub, str) and check.is_name(sub) and sub not in ("http", "flowbus") else None


def subject_of(token: str | None) -> object:
    return _part_of(token, 1).get("sub")


def own_name(token: str | None) -> str | None:
    """The name of a token from `flowbus token`. A provider sets `kid`, and replicas may share its `sub`."""
    return None if "kid" in _part_of(token, 0) else agent_of(token)


def offered_name(error: FlowbusError, wanted: str | None) -> str | None:
    """The name to use after a refusal. It must begin with the name that the user `wanted`."""
    names: list[str] = error.details.get("agentIds", [])
    return next((name for name in names if wanted in (None, name.rpartition("~")[0])), None)


def error_of(event: dict[str, Any]) -> FlowbusError:
    """The exception for an `error` or a `goaway`."""
    error = FlowbusError(event["code"], event["message"])
    error.details = event.get("details") or {}
    return error


def _options(url: SplitResult, tls: ssl.SSLContext | None) -> dict[str, Any]:
    options: dict[str, Any] = {"proxy": None} if _is_loopback(url) else {}
    if url.scheme == "wss" and tls is not None:
        options["ssl"] = tls
    return options


def only_serving(url: SplitResult) -> SplitResult:
    """A node with trouble refuses this URL."""
    return url._replace(query=f"{url.query}&serving=true".lstrip("&"))


async def serves(url: SplitResult, tls: ssl.SSLContext | None) -> bool:
    """Whether a node without trouble answers there. No hello is sent, and so no token."""
    options = {**_options(url, tls), "open_timeout": _PROBE_TIMEOUT, "close_timeout": _PROBE_TIMEOUT}
    try:
        async with _Connect(only_serving(url).geturl(), **options):
            return True
    except Exception:
        return False


async def _open(url: SplitResult, agent_id: str, tls: ssl.SSLContext | None) -> ClientConnection:
    # The broker chooses a shard by the agentId in the URL.
    query = "&".join(filter(None, [url.query, f"agentId={quote(agent_id, safe='')}"]))
    # The line has its own heartbeats. It takes each message at once, so the default queue will do.
    options = _options(url, tls)
    options.update(compression=None, open_timeout=None, ping_interval=None, max_size=None)
    return await _Connect(url._replace(query=query).geturl(), **options)


async def open_spare(url: SplitResult, agent_id: str, tls: ssl.SSLContext | None) -> ClientConnection | None:
    """Like `serves`, but the socket stays open for `dial`. It keeps the agent's place on that node."""
    try:
        return await asyncio.wait_for(_open(only_serving(url), agent_id, tls), _PROBE_TIMEOUT)
    except Exception:
        return None


async def dial(
    url: SplitResult,
    hello: dict[str, Any],
    tls: ssl.SSLContext | None,
    timeout: float,
    spare: ClientConnection | None = None,
) -> tuple[ClientConnection, dict[str, Any]]:
    """Returns the socket and its welcome. Raises the broker's refusal, or CONNECT_FAILED."""

    async def greet() -> tuple[ClientConnection, dict[str, Any]]:
        socket = spare or await _open(url, hello["agentId"], tls)
        try:
            await socket.send(dumps(hello).decode())
            while (event := json.loads(await socket.recv()))["op"] != "welcome":
                if event["op"] in ("error", "goaway"):
                    raise error_of(event)
            if "protocol" not in event:
                problem = f"The broker {event['node']} runs a release before 0.5.0."
                raise FlowbusError("BROKER_TOO_OLD", f"{problem} Upgrade it to 0.5.0 first.")
            return socket, event
        except BaseException:
            socket.transport.abort()
            raise

    try:
        return await asyncio.wait_for(greet(), timeout)
    except FlowbusError:
        raise
    except Exception as cause:
        reason = str(cause) or (
            f"no answer within {timeout:g} s" if isinstance(cause, asyncio.TimeoutError) else repr(cause)
        )
        # nginx redirects /bus to /bus/, with the scheme http.
        if isinstance(cause, InvalidURI) and urlsplit(cause.uri).path == f"{url.path}/":
            reason = f"redirected to {url.path}/; the URL may lack its final slash"
        if isinstance(cause, InvalidStatus):
            reason += ": " + bytes(cause.response.body or b"")[:300].decode(errors="replace").strip()
            if cause.response.status_code == 429:
                raise FlowbusError("RATE_LIMITED", f"{shown(url)} ({reason})") from cause
        raise FlowbusError("CONNECT_FAILED", f"{shown(url)} ({reason})") from cause
