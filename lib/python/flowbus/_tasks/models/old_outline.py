"""Only for tasks that release 0.4.0 has begun. This computes its digests of a request, and finds its outages.

It did not count dates and times, so the handlers of those tasks may read the clock outside steps.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from ..._connection.line import Event
from ..durable.actions import digest_of
from ..durable.durable import Durable
from .identity import field_at, items_of, schemas_of
from .paid_request import PaidRequest
from .stored_answer import Origin

# What was masked before the stored digests were made, so it must not change.
_SECRETS = re.compile(
    r"(://[^\s/:@]*:)[^\s/@]+(?=@)"
    r"""|([?&][\w-]*(?:key|token|secret|password|sig|signature)=)[^\s&"']+"""
    r"|(\bBearer (?=[a-z]*[\d_.-]+\w)|\bauthorization: ?Basic |\bapi-key: ?)[\w.~+/=-]+"
    r"""|((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+""",
    re.IGNORECASE,
)

_OUTAGE = b'{"error":{"message":"This call failed in an earlier run of the task."}}'
_PACKAGING = ("type", "role", "cache_control", "cachePoint", "detail", "annotations", "status")
_MONTH = "(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*"
_TIMES = re.compile(
    r"\d{4}-\d\d-\d\d|\d\d?[/.]\d\d?[/.]\d{4}|T?\d\d?:\d\d(:\d\d(\.\d+)?)?(\s?[AP]M)?"
    rf"|((Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?({_MONTH} \d\d?,?|\d\d? {_MONTH}) \d{{4}}"
)


def outline_of(request: PaidRequest, step: str) -> Event:
    fields, turn = request.fields, 0

    def text_of(value: Any) -> str:
        nonlocal turn
        if isinstance(value, list):
            return "".join(map(text_of, value))
        if not isinstance(value, dict):
            return "" if value is None else f"{str(value).strip()} "
        if _is_tool_result(value):
            turn += 1
            return ""
        return "".join(text_of(inner) for key, inner in value.items() if key not in _PACKAGING)

    items = items_of(fields)
    of_user = [item for item in items if not _is_system(item) and not _is_from_model(item)]
    user = text_of([fields.get("previous_response_id"), of_user])
    instructions = [
        *map(fields.get, ("system", "instructions", "systemInstruction")),
        *filter(_is_system, items),
        fields.get("dimensions") if request.format.startswith("embed") else None,
    ]
    system = text_of([instructions, list(_fields_of_answer(fields))])
    return {
        "step": step,
        "format": request.format,
        "turn": turn,
        "model": request.model,
        "user_with_dates": digest_of(user),
        "user": digest_of(_TIMES.sub("", _SECRETS.sub(r"\1\2\3\4***", user))),
        "system": digest_of(_TIMES.sub("", system)),
    }


async def outage_of(outline: Event, durable: Durable) -> tuple[Origin, str, bytes] | None:
    """The failure of this request in an earlier run, if the handler has acted on it."""
    fields = ("step", "format", "turn", "model", "user_with_dates", "system")
    key = digest_of(",".join(str(outline[field]) for field in fields))
    n, status = durable.history.old.outages.get(key, (0, 0))
    if not status or not durable.failures.dependent_of(n) or not await durable.failures.raises_again(n):
        return None
    return Origin(status=status), "application/json", _OUTAGE


def most_alike(outlines: list[Event | None], now: Event) -> int | None:
    """Its index. The dates in the user's messages count only while a candidate has the same."""
    for user in ("user_with_dates", "user"):
        for at, then in enumerate(outlines):
            if then and all(then.get(name) == now[name] for name in ("turn", "model", "system", user)):
                return at
    return None


def _is_from_model(item: Any) -> bool:
    is_call = str(field_at(item, "type")).endswith(("_call", "reasoning", "reference"))
    return is_call or field_at(item, "role") in ("assistant", "model")


def _is_system(item: Any) -> bool:
    return field_at(item, "role") in ("system", "developer")


def _is_tool_result(item: dict[str, Any]) -> bool:
    is_output = str(item.get("type")).endswith(("tool_result", "_call_output"))
    return is_output or item.get("role") == "tool" or "functionResponse" in item or "toolResult" in item


def _fields_of_answer(fields: Event) -> Iterator[str]:
    parts = schemas_of(fields)
    for part in parts:
        if isinstance(field_at(part, "properties"), dict):
            yield from part["properties"]
        parts += part.values() if isinstance(part, dict) else part if isinstance(part, list) else ()
