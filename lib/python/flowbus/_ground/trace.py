"""Passes the W3C trace context on to what a handler sends, and names the places that get a span."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .checks import refuse
from .content import Content
from .schemas import Target

During = contextlib.AbstractContextManager[object]
"""A span that lasts as long as its `with` block."""
NO_SPAN: During = contextlib.nullcontext()
EndCall = Callable[[dict[str, Any] | None, BaseException | str | None, str | None], None]
"""Ends the span of a model call, with its usage, its failure and the model that has answered."""

traceparent: ContextVar[str | None] = ContextVar("flowbus_traceparent", default=None)
"""The `traceparent` of the message or task that is being handled. Set it to begin a trace."""


def outgoing(given: str | None = None) -> str | None:
    """The `traceparent` for a call: the given one, or else that of the context."""
    if given is None:
        return traceparent.get()
    if not isinstance(given, str) or not re.fullmatch(
        r"[\da-f]{2}-[\da-f]{32}-[\da-f]{16}-[\da-f]{2}", given
    ):
        refuse("traceparent", 'a W3C trace context such as "00-<32 hex digits>-<16 hex digits>-01"', given)
    return given


def address_of(to: Target) -> str:
    return f"_agent.{to}" if isinstance(to, str) else f"_capability.{to.name}"


class Tracing:
    """The places where a bus can record a span. This class records none, and `_spans.Spans` records all."""

    def sending(self, operation: str, topic: str, op: dict[str, Any], given: str | None) -> During:
        """Puts the id of its span into `op`, unless the caller has `given` a traceparent."""
        return NO_SPAN

    def handling(self, pattern: str, group: str | None, message: Content) -> During:
        return NO_SPAN

    def working(self, topic: str, task: Content) -> During:
        """Covers one run of a task's handler."""
        return NO_SPAN

    def step(self, name: str) -> During:
        return NO_SPAN

    def tool(self, name: str) -> During:
        return NO_SPAN

    def model_call(self, model: str, format: str = "", place: str = "") -> EndCall | None:
        """`place` is the host and the path of the request."""
        return None
