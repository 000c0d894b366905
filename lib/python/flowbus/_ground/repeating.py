"""The one rule of which errors are worth a repeat, and the one backoff. lib/repeating.ts has the same."""

from __future__ import annotations

import random

from .._errors import FlowbusError

# These errors clear without anybody's help. `retriable` also includes those that wait for a person.
TEMPORARY = frozenset(
    """CONNECT_FAILED DISCONNECTED LIMIT_REACHED MAILBOX_UNAVAILABLE OVERLOADED RATE_LIMITED SHUTTING_DOWN
    TIMEOUT""".split()
)
# This many short pauses outlast a failover. A longer outage may go on for hours.
_SHORT_PAUSES = 50


def is_worth_repeating(error: FlowbusError) -> bool:
    """Whether a call that is safe to repeat should be repeated after this error."""
    # The limit on mailboxes does not clear by itself, unlike the limits on open calls.
    return error.code in TEMPORARY and error.details.get("limit") != "mailboxes"


def is_outage(error: FlowbusError) -> bool:
    """Like `is_worth_repeating`, but not for LIMIT_REACHED, which the caller must see at once."""
    return is_worth_repeating(error) and error.code != "LIMIT_REACHED"


def backoff(failures: int, first: float, longest: float) -> float:
    """The pause after `failures` earlier ones: `first`, and then twice as long each time, up to `longest`."""
    return float(min(longest, first * 2 ** min(failures, 30)))


def jittered(pause: float, least: float = 0.5) -> float:
    """Between the fraction `least` of `pause` and all of it, so that callers do not all return together."""
    return pause * random.uniform(least, 1)


def outage_pause(failures: int, calls: int) -> float:
    """The pause of a call whose mailbox is unavailable. Many `calls` pause longer, to spare the node."""
    longest = min(max(0.2, calls / 2000), 2.0) if failures < _SHORT_PAUSES else 2.0
    return jittered(backoff(failures, 0.025, longest))
