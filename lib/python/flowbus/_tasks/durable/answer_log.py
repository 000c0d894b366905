"""The model answers that earlier runs have stored, and the rule by which a failing task forgets bad ones."""

from __future__ import annotations

from ..._connection.line import Event
from ..._ground.checkpoint_names import FAILED, MODEL


class AnswerLog:
    def __init__(self) -> None:
        self.stored: dict[str, Event] = {}
        """The answers and failures, by the names of their requests."""
        self.reuses: dict[str, str] = {}
        """By the name of a request: the answer that `by_position` or an earlier release has given it."""
        self.numbers: list[float] = []
        """The events of all answers. A timeline counts them from 1."""
        self.has_new = False
        """This run has stored an answer, so no earlier one is to blame for its failure."""
        # The answers that no step, subtask or question has followed. Only these can be forgotten safely.
        self._suspects: list[str] = []
        self._has_forgotten = False
        self._last_replayed: list[str] = []

    def add(self, name: str, event: Event) -> None:
        """An answer takes the place of a failure of its request."""
        request = name.replace(FAILED, MODEL)
        self.stored.pop(request, None)
        self.stored[request] = event
        if request == name:
            self.numbers.append(event["n"])
            self._suspects.append(name)

    def confirm(self) -> None:
        """A successful step, a subtask or a question follows the answers so far."""
        self._suspects, self._has_forgotten, self._last_replayed = [], False, []

    def forget(self, names: list[str]) -> None:
        for name in names:
            self.stored.pop(name, None)
        self._suspects, self._has_forgotten = [each for each in self._suspects if each in self.stored], True

    def replayed(self, name: str) -> None:
        if name in self._suspects:
            self._last_replayed = [name]

    @property
    def blamed(self) -> list[str]:
        """To forget if the handler fails: the last answer replayed, or at the second time all suspects."""
        if self.has_new or not self._last_replayed:
            return []
        return self._suspects if self._has_forgotten else self._last_replayed
