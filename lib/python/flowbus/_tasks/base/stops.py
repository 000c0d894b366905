"""A stop is a failure with REPLAY_DIVERGED or HOST_GONE. Only its message marks it. See lib/wire/stops.ts."""

from __future__ import annotations

import re

from ..._connection.line import Event

STOP_PREFIX = "REPLAY_DIVERGED: "
# In the stops that release 0.3.0 has stored, the class of the error comes first.
_STOP = re.compile(r"(flowbus\.[\w.]+: )?(REPLAY_DIVERGED|HOST_GONE): ")
_WITH_SUBTASK = ": A subtask has stopped. For the reason, run: flowbus task show "


def is_stopped(record: Event) -> bool:
    return is_stop(record.get("error"))


def is_stop(error: Event | None) -> bool:
    return bool(error and error["cause"] == "error" and _STOP.match(error["message"]))


def stop_above(child: Event) -> str:
    """The message for the parent of a stopped task. All tasks above name the one that has stopped first."""
    message: str = child["error"]["message"]
    start = ("HOST_GONE" if message.startswith("HOST_GONE: ") else "REPLAY_DIVERGED") + _WITH_SUBTASK
    return message if message.startswith(start) else f"{start}{child['address']}"
