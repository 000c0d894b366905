"""The events that release 0.4.0 or an earlier one has stored: those of the runs before `RULES`."""

from __future__ import annotations

from ..._connection.line import Event
from ..._ground.checkpoint_names import MODEL, RULES
from .actions import Action, is_tool_in

# The times of events may be off by this much (ms).
_CLOCK_SLACK = 100


class OldEvents:
    def __init__(self) -> None:
        self.is_old_task = self.is_marked = self._lacks_mark = False
        self.last = 0
        """The number of the event behind the last of those runs."""
        self.steps: dict[str, Event] = {}
        self.outages: dict[str, tuple[float, int]] = {}
        """The places and statuses of the model calls that have failed, by digests of their outlines."""

    def note(self, event: Event) -> None:
        if self.is_marked:
            return
        checkpoint = event.get("checkpoint", {"name": ""})
        self.steps[checkpoint["name"]], self.is_marked = event, checkpoint["name"] == RULES
        if event["kind"] in ("begin", "resumed"):
            self.last, self.is_old_task = event["n"], self._lacks_mark
        self._lacks_mark |= event["kind"] in ("suspended", "child") or "threw" in checkpoint
        self._lacks_mark |= checkpoint["name"].startswith(MODEL)

    def is_inside(self, action: Action, name: str, entered_at: int | None) -> bool:
        """Those releases did not list the actions inside a step, so the times decide."""
        step = self.steps[name]
        if not action.n < step["n"] < self.last or is_tool_in(action.key, ""):
            return False
        is_later = action.at > step["at"] - step["checkpoint"].get("ms", 0) - _CLOCK_SLACK
        return bool(is_later or action.n > (entered_at or step["n"]) or is_tool_in(action.key, name))
