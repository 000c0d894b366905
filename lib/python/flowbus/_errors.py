"""The exceptions of flowbus. docs/errors.md lists their codes."""

from __future__ import annotations

import traceback
from typing import Any, cast

RETRIABLE = frozenset(
    """AGENT_ID_TAKEN BUFFER_FULL CHECKSUM_MISMATCH CONNECTION_RESET CONNECT_FAILED DISCONNECTED EMERGENCY
    HEARTBEAT_TIMEOUT HELLO_TIMEOUT INTERNAL JOURNAL_FULL LIMIT_REACHED MAILBOX_FULL MAILBOX_UNAVAILABLE
    MEMORY_FULL MESH_DOWN NO_MAILBOX OVERLOADED POOL_FULL RATE_LIMITED RETAINED_FULL SHUTTING_DOWN
    SLOW_READER TIMEOUT UNKNOWN_AGENT UNKNOWN_TOPIC_ID UPGRADE_TIMEOUT""".split()
)

# The broker cannot know these remedies, because they name parts of this client.
_REMEDIES = {
    "NO_MAILBOX": "Start the worker or consumer first. For a task, you can pass wait_for_worker=True.",
    "UNAUTHORIZED": "Pass a valid token to connect(), or set FLOWBUS_TOKEN.",
    "TOKEN_EXPIRED": "Pass a function as token to connect(), and let it return a new token.",
    "AGENT_REPLACED": "Give each running bus its own agent_id.",
}


class Suspended(BaseException):
    """Ends a durable plain `def` whose task leaves the worker. Like CancelledError, it is no `Exception`."""


class FlowbusError(Exception):
    """Every error of flowbus. `code` is stable and meant for programs, `message` is meant for people.

    As with `OSError`, the code chooses the subclass.
    """

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        kind = _KINDS.get(args[0], cls) if cls is FlowbusError and args else cls
        return super(FlowbusError, kind).__new__(kind)

    def __init__(self, code: str, message: str) -> None:
        self.args = (code, message)
        self.code = code
        self.message = message
        self.details: dict[str, Any] = {}
        """Facts that tell errors of one code apart."""

    @property
    def retriable(self) -> bool:
        """Whether the same attempt may succeed later, unchanged."""
        return self.code in RETRIABLE

    def __str__(self) -> str:
        remedy = "" if "agentIds" in self.details else _REMEDIES.get(self.code, "")
        # Some messages of the broker are clauses without a full stop.
        message = f"{self.message.rstrip('.')}. {remedy}" if remedy else self.message
        return f"{self.code}: {message}".rstrip()

    def copy(self) -> FlowbusError:
        """Each raise adds to an exception's traceback, so an error that is kept is raised as a copy."""
        copy = FlowbusError(self.code, self.message)
        copy.details = self.details
        return copy


class Timeout(FlowbusError, TimeoutError):
    """No answer came in time."""


class Disconnected(FlowbusError, ConnectionError):
    """No broker could be reached, the connection broke, or the bus is closed."""


class BadValue(FlowbusError, ValueError, TypeError):
    """An option or a payload has a wrong type or value."""


def describe(error: BaseException) -> str:
    """The type and the message. Those of an ExceptionGroup say nothing, so its members stand for it."""
    # Python 3.10 has the class only in a backport.
    if any(kind.__name__ == "BaseExceptionGroup" for kind in type(error).__mro__):
        return "; ".join(map(describe, cast(Any, error).exceptions))
    return "".join(traceback.format_exception_only(error)).strip()


_KINDS: dict[str, type[FlowbusError]] = {
    "TIMEOUT": Timeout,
    **dict.fromkeys(["CONNECT_FAILED", "DISCONNECTED", "CLOSED"], Disconnected),
    **dict.fromkeys(["BAD_OPTION", "BAD_JSON", "BAD_CONTROL", "BAD_HELLO"], BadValue),
    **dict.fromkeys(["BAD_TOPIC", "BAD_PATTERN", "PAYLOAD_TOO_LARGE", "SCHEMA_MISMATCH"], BadValue),
}
