"""The stored outcomes of model calls that this run has not had, and which of them a request may get."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from .as_stream import can_stream
from .old_outline import most_alike
from .stored_answer import Origin

_Key = tuple[str | None, str | None]
# No client tries a request more often.
_MOST_REPEATS = 100


@dataclass(frozen=True, eq=False)
class Outcome:
    """An answer, or what the handler has got of a call that has failed."""

    n: float
    at: float
    name: str
    """The name of its checkpoint, as an answer would have it."""
    origin: Origin
    value: bytes
    is_of_earlier_try: bool = False


@dataclass
class Conversation:
    """The requests of one name in one step, in this run."""

    count: int = 0
    anchors: set[str | None] = field(default_factory=set)
    is_shared: bool = False
    has_edit: bool = False
    """A request has had the answer to another."""


class Outcomes:
    def __init__(self) -> None:
        self.unused: dict[str, Outcome] = {}
        """By name, and in the order of their events."""
        self.mended: set[float] = set()
        """The events of the failures behind which an equal request has had an answer."""
        # By conversation and digest: the events of the failures that this run has had since the last answer.
        self._failures: dict[tuple[_Key, str | None], list[float]] = {}
        # By conversation and digest: how many such requests this run has made.
        self._counts: Counter[tuple[_Key, str | None]] = Counter()
        # The stored outcomes, by conversation, digest and count.
        self._equals: dict[tuple[_Key, str | None, int | None], Outcome] = {}
        # The stored outcomes of a conversation, by their positions.
        self._turns: defaultdict[_Key, dict[int, Outcome]] = defaultdict(dict)
        # The names that have stood for several conversations in an earlier run.
        self._shared: set[_Key] = set()
        self._conversations: defaultdict[_Key, Conversation] = defaultdict(Conversation)

    def add(self, outcome: Outcome) -> None:
        self.unused[outcome.name], origin = outcome, outcome.origin
        self._equals[_key_of(origin), origin.digest, origin.count] = outcome
        if not origin.status:
            self.mended.update(origin.repeats or ())
        if origin.is_shared:
            self._shared.add(_key_of(origin))
        if origin.name is not None:
            self.ask_again(origin)
            self._turns[_key_of(origin)][origin.position] = outcome

    def gave(self, outcome: Outcome, request: Origin) -> None:
        """The handler has got this outcome for the request."""
        earlier = self._failures.pop(key := (_key_of(request), request.digest), [])
        if outcome.origin.status:
            self._failures[key] = [*earlier, outcome.n][-_MOST_REPEATS:]

    def count(self, request: Origin) -> int:
        """See `Origin.count`."""
        self._counts[key := (_key_of(request), request.digest)] += 1
        return self._counts[key]

    def repeats_of(self, request: Origin) -> list[float] | None:
        return self._failures.get((_key_of(request), request.digest))

    def ask_again(self, origin: Origin) -> None:
        """A turn that is asked again ends the earlier course of its conversation."""
        turns = self._turns[_key_of(origin)]
        while turns and next(reversed(turns)) >= origin.position:
            turns.popitem()

    def conversation_of(self, origin: Origin) -> Conversation:
        return self._conversations[_key_of(origin)]

    def restart(self, origin: Origin) -> None:
        """The next try of the enclosing step begins the conversation anew."""
        self._conversations.pop(_key_of(origin), None)
        self._failures.pop((_key_of(origin), origin.digest), None)
        self._counts.pop((_key_of(origin), origin.digest), None)

    def is_shared(self, origin: Origin) -> bool:
        """Whether the name stands for several conversations, and so identifies none."""
        return _key_of(origin) in self._shared or self.conversation_of(origin).is_shared

    def own_of(self, names: Sequence[str], now: Origin) -> Outcome | None:
        """The outcome of the same request, or else that at its position in its conversation.

        `names` are that of its checkpoint, and that of an answer which it has had by position. The same
        request comes first, in case two conversations share the name unnoticed.
        """
        same = self._equals.get((_key_of(now), now.digest, now.count))  # A random key changes the names.
        placed = None if self.is_shared(now) else self._turns[_key_of(now)].get(now.position)
        for one in filter(None, (*map(self.unused.get, names), same, placed)):
            if (
                self.unused.get(one.name) is one
                and one.origin.name == now.name
                and _can_read(one.origin, now)
            ):
                return one
        return None

    def goes_on_after(self, then: Origin) -> bool:
        """Whether an earlier run has made a further request in the conversation."""
        return next(reversed(self._turns[_key_of(then)]), -1) > then.position

    def equal_to(self, names: Sequence[str], now: Origin) -> Outcome | None:
        """The outcome of an equal request. It may belong to a request that is yet to come."""
        readable = list(self._readable_by(now))
        equal = [one for one in readable if one.name in names]
        equal += [one for one in readable if one.origin.digest == now.digest]
        if equal or now.outline is None:
            return next(iter(equal), None)
        at = most_alike([one.origin.outline for one in readable], now.outline)
        return None if at is None else readable[at]

    def next_for(self, now: Origin) -> Outcome | None:
        """The answer that `by_position` gives."""
        answers = (one for one in self._readable_by(now) if not one.origin.status)
        return next((one for one in answers if one.origin.step is not None), None)

    def _readable_by(self, now: Origin) -> Iterator[Outcome]:
        return (one for one in self.rivals_of(now) if _can_read(one.origin, now))

    def rivals_of(self, now: Origin) -> Iterator[Outcome]:
        """The unused outcomes that the request could stand for."""
        return (outcome for outcome in self.unused.values() if _is_rival(outcome.origin, now))


def _is_rival(then: Origin, now: Origin) -> bool:
    """Only steps and names tell calls apart. Release 0.2.0 did not store the step."""
    return then.step in (None, now.step) and (now.name is None or then.name in (None, now.name))


def _can_read(then: Origin, now: Origin) -> bool:
    is_whole = not then.status and not then.head
    is_format = then.format in (None, now.format) or (is_whole and can_stream(then.format, now.format))
    return is_format and then.shape in (None, now.shape)


def _key_of(origin: Origin) -> _Key:
    return origin.step, origin.name
