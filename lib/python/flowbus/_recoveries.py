"""A recovery is a step, subtask, question or model call that has failed in one run, and succeeds later.

If the handler had caught the failure, it now takes another path with unchanged code. So after a recovery, a
request that resembles a stored one may well be another call, such as that for an item that was skipped.
"""

from __future__ import annotations

import sys

from ._guard import ReplayGuard


class Recoveries:
    def __init__(self, guard: ReplayGuard) -> None:
        self.failures: dict[str, int] = {}
        """The failures that are tried again: the numbers of their latest events, by name."""
        self.kept: dict[int, int] = {}
        """By the number of an answer: the last event that has shown it to lie on the new path too."""
        self._guard = guard
        self._first_failures: dict[str, int] = {}
        # The recoveries that this run has met, each with its enclosing steps and the run of its success.
        self._met: dict[str, tuple[list[str], int]] = {}

    def add(self, name: str, n: int) -> None:
        """Event `n` is a failure that is tried again."""
        self.failures[name] = n
        self._first_failures.setdefault(name, n)

    def meet(self, name: str, steps: list[str], n: int = sys.maxsize) -> None:
        """The handler has come to a recovery, whose success is event `n`.

        A try that is under way counts until it fails, because other branches go on meanwhile.
        """
        self._met[name] = (steps, self._guard.runs[self._guard.run_of(n)]["n"])

    def succeeded(self, name: str, steps: list[str], n: int) -> None:
        """The handler has got the result of this name, which is event `n`."""
        if name in self.failures:
            self.meet(name, steps, n)

    def end_try(self, name: str, *, has_failed: bool) -> None:
        self._guard.unmet.discard(self.failures.get(name, 0))
        if has_failed:
            self._met.pop(name, None)

    def last_had(self, answer: int) -> int:
        """The number of the last event which shows that the handler has had this answer."""
        return self.kept.get(answer, answer)

    def is_on_old_path(self, answer: int, step: str = "") -> bool:
        """Whether the handler last had this answer between a failure and its recovery.

        An answer inside a step belongs to that step on every path, so only a recovery inside it counts.
        """
        last_had = self.last_had(answer)
        return any(
            self._first_failures.get(name, 0) < last_had < run and (not step or step in steps)
            for name, (steps, run) in self._met.items()
        )

    def may_overtake(self, answer: int, n: int) -> bool:
        """Whether a recovery has led to this answer after the handler had gone on to event `n`.

        It may then come to the answer first.
        """
        return any(
            self._first_failures.get(name, 0) < n < run < answer for name, (_, run) in self._met.items()
        )
