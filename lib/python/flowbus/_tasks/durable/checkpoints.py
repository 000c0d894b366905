"""The body of a checkpoint. Bytes stay bytes. All else is JSON: `value`, or `error` if the step raised."""

from __future__ import annotations

from typing import Any

from ..._errors import FlowbusError
from ..._ground.content import Content, dumps
from .stored_errors import restored_error, stored_error
from .stored_values import CLASS, tagged, untagged


def encode_value(name: str, value: object) -> Content:
    """Raises BAD_OPTION for a value that would come back as another."""
    if isinstance(value, bytes):
        return Content("bytes", value)
    try:
        data = tagged(value)
        payload = dumps({"value": data})
        if CLASS.encode() in payload:
            untagged(data)  # A checkpoint that no run can open must not be stored.
        return Content("json", payload)
    except Exception as cause:
        reason = cause.message.split(".")[0] if isinstance(cause, FlowbusError) else cause
        refusal = FlowbusError(
            "BAD_OPTION",
            f"The result of the step {name} cannot be stored: {reason}. Return dicts, lists, strings, "
            "bytes, finite numbers, None, dates, or dataclasses and pydantic models of a module's top level.",
        )
        raise as_unstorable(refusal) from None


def refuse_links(name: str, value: Content, secrets: set[bytes]) -> None:
    if any(secret in value.payload for secret in secrets):
        problem = f"The result of the step {name} cannot be stored: it has a link, whose secret admins could"
        remedy = "Make and send the link in one step, and return something else."
        raise as_unstorable(FlowbusError("BAD_OPTION", f"{problem} then read. {remedy}"))


def as_unstorable(refusal: FlowbusError) -> FlowbusError:
    """Marks the refusal of a step's result. Another try would repeat its effects, and be refused too."""
    vars(refusal)["unstorable"] = True
    return refusal


def is_unstorable(error: object) -> bool:
    """The mark is stored with the error, so it holds in a replay too."""
    return isinstance(error, FlowbusError) and vars(error).get("unstorable") is True


def encode_error(error: Exception) -> Content:
    return Content("json", dumps({"error": stored_error(error)}))


def decode_value(name: str, content: Content) -> Any:
    """Returns the value, or raises the error."""
    if content.encoding == "bytes":
        return content.payload
    body = content.json()
    if "error" in body:
        raise restored_error(body["error"])
    try:
        return untagged(body.get("value"))
    except Exception as cause:
        problem = f"The stored result of the step {name} no longer fits its class: {cause}"
        raise FlowbusError(
            "BAD_OPTION", f"{problem}. Give the step a new name, so that it runs again."
        ) from cause
