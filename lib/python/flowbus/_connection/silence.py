"""Notices a node that answers no ping. lib/client/connection/silence.ts has the same rules."""

from __future__ import annotations

from typing import Literal

# Looks are counted, not timed. So a process that was suspended does not blame the broker.
LOOK_INTERVAL = 0.75
# A ping leaves after this many quiet looks. Idle workers may be many, so they ping less often.
_PING_AFTER = {"answer": 1, "jobs": 3}
# The search for another node begins this many looks after the ping.
_SEARCH_AFTER = 2
# A move loses live messages, so their subscriber waits out a longer stall.
_SUBSCRIBER_SEARCHES_AFTER = 6
# While a call waits, the connection ends this many looks after the ping, even if no node was found.
_GIVE_UP_AFTER = 12

# The agent waits for this, and another node could provide it.
Awaited = Literal["answer", "jobs"] | None


class Silence:
    def __init__(self) -> None:
        self.stage: Literal["heard", "quiet", "pinged", "silent"] = "heard"
        """Set it to "heard" whenever anything arrives."""
        self._looks = 0

    def look(self, awaited: Awaited, is_subscriber: bool) -> Literal["ping", "search", "give up"] | None:
        """Returns what the line must do now."""
        self._looks += 1
        if self.stage == "heard" or awaited is None:
            self.stage, self._looks = "quiet", 0
        elif self.stage == "quiet":
            if self._looks >= _PING_AFTER[awaited]:
                self.stage, self._looks = "pinged", 0
                return "ping"
        elif awaited == "answer" and self._looks >= _GIVE_UP_AFTER:
            return "give up"
        elif self._looks >= (_SUBSCRIBER_SEARCHES_AFTER if is_subscriber else _SEARCH_AFTER):
            self.stage = "silent"
            return "search"
        return None
