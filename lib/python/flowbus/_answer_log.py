"""The model answers that earlier runs have stored."""

from __future__ import annotations

from typing import NamedTuple, TypedDict

from ._line import Event


class Rivals(TypedDict):
    """The `key_of` a request, and the numbers of the first and last answer that it has contested."""

    key: str
    first: int
    last: int


class Contest(TypedDict):
    """What is known of an answer that a request may have replaced. See `_repeats`."""

    steps: list[str]
    by: str
    """The name of the request that has contested it."""
    parts: list[str]
    onRetry: str | None
    """Both as in the `Change` of the other request."""
    rivals: Rivals | None
    """Only for a request that has contested others."""


class Outage(NamedTuple):
    n: int
    status: int


class AnswerLog:
    def __init__(self) -> None:
        self.stored: dict[str, Event] = {}
        self.unused: set[int] = set()
        """The steps of the answers that no call of this run has had."""
        self.reuses: dict[str, str] = {}
        """By the name of a changed request: that of the answer which it has got."""
        self.unstored_reuses: dict[str, Event] = {}
        """They are stored once nothing is in doubt, so that no replay decides again."""
        self.suspects: list[str] = []
        """The answers that no successful step, subtask or question has followed."""
        self.has_forgotten = False
        """Whether an answer was forgotten since the last of these."""
        self.failed_at = 0
        """The number of the last step that has ended an attempt, other than by a crash."""
        self.redone_at = 0
        """The last of those after which a step or a question runs again. Other branches may follow then."""
        self.overruled_at = self.overruled_answer = 0
        """The numbers of the last retry after REPLAY_DIVERGED, and of the answer that was in doubt then."""
        self.contested: dict[str, Contest] = {}
        self.waived: set[str] = set()
        """Both by the name of the answer."""
        self.outages: dict[str, Outage] = {}
        """Those after which the handler went on, by the `key_of` of their requests."""
        # The names of the contested answers that a request of this run may have replaced.
        self._in_force: set[str] = set()
        self._enforced: set[tuple[int, int]] = set()

    def add(self, name: str, event: Event) -> None:
        self.stored[name] = event
        self.unused.add(event["n"])
        self.suspects.append(name)

    def find(self, name: str) -> Event | None:
        """The answer to the request of this name, or else the unused one that a replay has given to it."""
        reused = self.stored.get(self.reuses.get(name, ""))
        return self.stored.get(name) or (reused if reused and reused["n"] in self.unused else None)

    def reuse(self, request: str, answer: Event) -> None:
        self.reuses[request] = answer["checkpoint"]["name"]
        self.unstored_reuses[request] = answer

    def rivals_of(self, request: str) -> Rivals | None:
        return self.contested[request].get("rivals") if request in self.contested else None

    def enforce(self, request: str) -> None:
        """Lets a request's contests count: this run has made it, has its result, or may have replaced it."""
        rivals = self.rivals_of(request)
        if rivals is None or (rivals["first"], rivals["last"]) in self._enforced:
            return
        self._enforced.add((rivals["first"], rivals["last"]))
        for name, event in self.stored.items():
            if rivals["first"] <= event["n"] <= rivals["last"]:
                self._in_force.add(name)
                self.enforce(name)

    def is_contested(self, name: str) -> bool:
        """The answer to a request that has contested others is contested in every run, for a rollback."""
        return name in self.contested and (self.rivals_of(name) is not None or name in self._in_force)

    def confirm(self) -> None:
        """A successful step, a subtask or a question follows the answers so far."""
        self.suspects, self.has_forgotten = [], False

    def forget(self, names: list[str]) -> None:
        self._drop(names)
        self.has_forgotten = True

    def drop_after(self, n: int) -> None:
        """A run that has stopped may have sent a changed request first. The remedy must judge it again."""
        self._drop([name for name, event in self.stored.items() if event["n"] > n])

    def _drop(self, names: list[str]) -> None:
        self.unused -= {self.stored.pop(name)["n"] for name in names if name in self.stored}
        self.suspects = [each for each in self.suspects if each in self.stored]
