"""Responses that refuse a call."""

from __future__ import annotations

import contextlib
import email.utils
import re
import time
from collections.abc import Mapping
from typing import Any, NamedTuple

from ..._errors import FlowbusError
from ..._ground.content import dumps

# The account has no credit, the request exceeds a whole minute's limit, or the plan lacks the model.
_HOPELESS = re.compile(rb"insufficient_quota|Request too large|limit: 0\b")
_STATUS = {"BUDGET_SPENT": 402, "PAYLOAD_TOO_LARGE": 413, "TASK_FULL": 413, "REPLAY_DIVERGED": 422}


class Reply(NamedTuple):
    """A whole response."""

    status: int
    headers: Any
    body: bytes


def refusal_for(error: FlowbusError) -> Reply:
    """A vendor's client would retry an exception, and then report a connection error."""
    fields = {"type": error.code.lower(), "code": error.code, "message": error.message}
    headers = {"content-type": "application/json", "x-should-retry": "false"}
    return Reply(_STATUS.get(error.code, 403), headers, dumps({"error": fields}))


def is_hopeless(headers: Mapping[str, str], body: bytes) -> bool:
    """Whether no wait can cure this 429."""
    return headers.get("x-should-retry") == "false" or _HOPELESS.search(body) is not None


def retry_after(headers: Mapping[str, str], body: bytes) -> float | None:
    """The seconds that a 429 asks for."""
    after, delay = headers.get("retry-after", ""), re.search(rb'"retryDelay":\s*"([\d.]+)s"', body)
    for text, unit in (
        (headers.get("retry-after-ms", ""), 0.001),
        (after, 1),
        (delay[1] if delay else "", 1),
    ):
        with contextlib.suppress(ValueError):
            if float(text) >= 0:
                return float(text) * unit
    with contextlib.suppress(ValueError, OverflowError):
        return max(email.utils.parsedate_to_datetime(after).timestamp() - time.time(), 0)
    return None
