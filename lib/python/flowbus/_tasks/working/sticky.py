"""The options that keep tasks on one host. See docs/guides/sticky.md."""

from __future__ import annotations

import re
import socket
from typing import Literal

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check

Sticky = bool | Literal["agent"]


def checked_host(host: object) -> str | None:
    if host is None:
        return None
    name = check.text("host", host)
    if re.search(r"^agent:|[\0-\x1f\x7f-\x9f\ud800-\udfff]", name):
        check.refuse("host", 'a name that has no control characters and does not begin with "agent:"', host)
    return name


def sticky_options(sticky: Sticky, host_wait: float | None, capability: str, host: str | None) -> Event:
    """The further fields of the subscribe. `host` is the option of `connect`."""
    if not isinstance(sticky, bool) and sticky != "agent":
        check.refuse("sticky", 'True, False or "agent"', sticky)
    if not sticky:
        if host_wait is not None:
            raise FlowbusError("BAD_OPTION", "host_wait needs the option sticky.")
        return {}
    if not capability:
        raise FlowbusError(
            "BAD_OPTION", "sticky needs a capability. An agent's own tasks stay with it anyway."
        )
    wait = check.millis("host_wait", host_wait, 30 * 86_400, 0.1)
    return {
        "sticky": check.given(host=None if sticky == "agent" else host or socket.gethostname(), wait=wait)
    }
