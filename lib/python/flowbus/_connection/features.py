"""Refuses what a broker of the last release would ignore or misread. See lib/wire/protocol.ts."""

from __future__ import annotations

from .._errors import FlowbusError
from .line import Event

_FEATURE_PROTOCOL = 3
_FEATURES = {"state": "shared state", "usage": "sums of usage", "fork": "forks"}


def check_broker(op: Event, welcome: Event) -> None:
    if welcome["protocol"] >= _FEATURE_PROTOCOL:
        return
    feature = "sticky workers" if "sticky" in op else _FEATURES.get(op.get("kind") or op["op"])
    if feature is not None:
        problem = f"All nodes need release 0.6.0 for {feature}."
        raise FlowbusError("BROKER_TOO_OLD", f"{problem} Upgrade the broker first.")
