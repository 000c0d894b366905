"""OpenAI's chat streams report their tokens only on request.

So the SDK asks for them, and keeps the extra event from the caller, whose code may expect a choice in each.
Other servers with this API may refuse the option, so they do not get it.
"""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable
from typing import Any

from .growing_json import parse_json
from .paid_request import PaidRequest

_OPENAI_HOST = re.compile(r"(^|\.)api\.openai\.com$")
# Spares the other events a second parse.
_NO_CHOICES = re.compile(rb'"choices":\s*\[\]')
# A longer event is not that of the counts, so its start need not wait for its end.
_MOST_HELD = 4096


def asking_for_usage(request: Any, paid: PaidRequest) -> Any:
    """A copy of a request of httpx with the option, or None if the request must stay as it is."""
    is_chat = _OPENAI_HOST.search(request.url.host) and request.url.path.endswith("/completions")
    if not is_chat or paid.fields.get("stream") is not True or "stream_options" in paid.fields:
        return None
    body = paid.body.rpartition(b"}")[0] + b',"stream_options":{"include_usage":true}}'
    headers = request.headers.copy()
    for name in ("content-length", "transfer-encoding"):
        headers.pop(name, None)
    return type(request)("POST", request.url, headers=headers, content=body, extensions=request.extensions)


async def without_usage_event(
    parts: AsyncIterator[bytes], on_usage: Callable[[object], object]
) -> AsyncIterator[bytes]:
    rest = b""
    async for part in parts:
        *events, rest = (rest + part).split(b"\n\n")
        for event in events:
            fields = parse_json(event.removeprefix(b"data:")) if _NO_CHOICES.search(event) else None
            if isinstance(fields, dict) and fields.get("usage"):
                on_usage(fields["usage"])
            else:
                yield event + b"\n\n"
        if len(rest) > _MOST_HELD:
            yield rest
            rest = b""
    yield rest
