"""Providers report some refusals inside a response with the status 200. This finds the refusal."""

from __future__ import annotations

import json
import re

from .refusals import Reply

# By the codes and types of OpenAI, Azure, Anthropic and Bedrock. The others give the status as a number.
_STATUSES = {
    "^(rate_limit|too_many_requests|insufficient_quota|no_capacity|throttling)": 429,
    "^overloaded_error": 529,
    "^(server_is_overloaded|slow_down|service_unavailable|serviceUnavailable)": 503,
    "^(server_error|api_error|internal_server_error|internalServer|modelStreamError)": 500,
    "[tT]imeout": 504,
    "^authentication_error": 401,
    "^billing_error": 402,
    "^permission_error": 403,
    "^not_found_error": 404,
    "^(invalid_|context_length|request_too_large|validation)|image|policy": 400,
}
# An event has no Retry-After, so its message states the wait.
_WAIT = re.compile(r"(?i)(?:try again in|retry after|retry in) (?:(\d+)m)?(\d+(?:\.\d+)?) ?(ms|s)")


def refusal_of(error: object) -> Reply | None:
    """None if the error names no known cause."""
    if not isinstance(error, dict):
        return None
    statuses = (_status_of(str(error.get(field))) for field in ("code", "status_code", "type"))
    if not (status := next(filter(None, statuses), 0)):
        return None
    headers = {"content-type": "application/json"}
    if wait := _WAIT.search(str(error.get("message"))):
        ms = float(wait[1] or 0) * 60_000 + float(wait[2]) * (1 if wait[3] == "ms" else 1000)
        headers["retry-after-ms"] = f"{ms:.0f}"
    return Reply(status, headers, json.dumps({"type": "error", "error": error}).encode())


def _status_of(code: str) -> int:
    if re.fullmatch(r"[45]\d\d", code):
        return int(code)
    return next((status for form, status in _STATUSES.items() if re.search(form, code)), 0)
