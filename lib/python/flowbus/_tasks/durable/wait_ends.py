"""The places of answers, sleeps and subtasks among the checkpoints, if they ended beside other work."""

BEFORE_ALL = -1
"""A place among the ends of waits that holds up no result."""
# A task has fewer waits than this. So the places of those between two checkpoints are fractions.
_MOST_ENDS = 2**16


class WaitEnds:
    def __init__(self) -> None:
        self.places: dict[str, float] = {}
        self.unstored: list[tuple[str, int]] = []
        """They are stored together, before the handler begins anything new."""

    def restore(self, wait: str, after: int) -> None:
        """`after` is the checkpoint that the handler had got last."""
        self.places[wait] = after + (len(self.places) + 1) / _MOST_ENDS

    def add(self, wait: str, last: float) -> None:
        self.restore(wait, int(last))
        self.unstored.append((wait, int(last)))
