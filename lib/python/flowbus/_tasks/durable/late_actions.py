"""The actions that a handler has begun after a timer or I/O of its own. `races.py` says why."""

from __future__ import annotations

import math
from typing import NamedTuple

from .actions import Action

# A task has fewer late actions than this. So the places of those between two checkpoints are fractions.
_MOST_STARTS = 2**16
# Precedes the key of an item that stands for no late action, but for a call in `apart`.
_APART = "@apart "


class LateAction(NamedTuple):
    place: float
    """It has overtaken the results with higher places."""
    action: Action
    step: str | None
    """The innermost step around it."""


class LateActions:
    """The items of `LATE`: an action's key, the last checkpoint before it, and the waits not listed yet.

    Inside a step, that step's name and a line end precede the key.
    """

    def __init__(self) -> None:
        self.stored: dict[str, LateAction] = {}
        """By their keys."""
        self.unstored: list[tuple[str, int, list[str]]] = []
        self.starts: dict[str, tuple[float, str | None]] = {}
        """By key: the places and steps of the starts in one run whose actions have not come yet."""
        self.apart: set[str] = set()
        """The calls of `task.now()` that have followed the previous one after a wait of the handler's own."""
        # By step: the keys of the late actions in it.
        self._in_steps: dict[str, set[str]] = {}
        # By the name of a wait: the place of the first start behind its end.
        self._waits: dict[str, float] = {}
        self._unlisted_waits: list[str] = []
        self._count = 0

    def restore(self, path: str, after: int, waits: list[str]) -> None:
        self._count += 1
        step, _, key = path.rpartition("\n")
        place = after + self._count / _MOST_STARTS
        self.starts[key] = place, step or None
        for wait in waits:
            self._waits.setdefault(wait, place)

    def apply(self, action: Action, key: str) -> None:
        """Takes each stored action. `key` is that of its start."""
        if key in self.starts:
            place, step = self.starts.pop(key)
            self.stored[action.key] = LateAction(place, action, step)
            if step is not None:
                self._in_steps.setdefault(step, set()).add(action.key)
        else:
            self.stored.pop(action.key, None)
        if self.starts.pop(_APART + key, None):
            self.apart.add(key)

    def apply_own(self, action: Action) -> None:
        """Takes an action of this run. The next try of the step around it is a replay too."""
        if action.key in self.starts:
            self.apply(action, action.key)

    def in_step(self, step: str) -> list[LateAction]:
        return [self.stored[key] for key in self._in_steps.get(step, ()) if key in self.stored]

    def place_of_wait(self, name: str) -> float:
        return self._waits.get(name, math.inf)

    def note_wait_end(self, name: str) -> None:
        if name not in self._waits:
            self._unlisted_waits.append(name)

    def add(self, key: str, after: float, step: str | None) -> None:
        start = (key if step is None else f"{step}\n{key}", int(after), self._unlisted_waits)
        self.unstored.append(start)
        self._unlisted_waits = []
        if step is not None:
            self.restore(*start)

    def add_apart(self, key: str) -> None:
        self.unstored.append((_APART + key, 0, []))
