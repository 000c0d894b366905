"""Tells a call inside a step, which a replay skips, from a call beside it."""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
from collections import Counter
from collections.abc import Callable, Iterator

from ..._errors import FlowbusError
from .step_text import StepText

is_in_handler = contextvars.ContextVar("flowbus_is_in_handler", default=False)
"""False in a thread that the handler has started without a copy of its context."""


@dataclasses.dataclass(eq=False)
class Scope:
    """The calls of one step's function in all its tries, or of one `on_question`. A replay skips them."""

    step: str | None
    answers: list[int] = dataclasses.field(default_factory=list)
    """The numbers of the questions whose answers it has had."""
    last_note: int = 0
    """The number of the last note that it has had."""
    inner: list[str] = dataclasses.field(default_factory=list)
    """The names of the steps inside it."""
    actions: list[str] = dataclasses.field(default_factory=list)
    """The keys of the steps, subtasks and clean-ups that have begun inside it."""
    resets: list[list[Callable[[], object]]] = dataclasses.field(default_factory=list)
    """These let its next try find what this try has done. The steps around a call share its list."""
    text: StepText | None = None
    """None until it writes."""
    refusal: FlowbusError | None = None
    waits: int = 0
    """Its open waits, those of the steps inside it included."""
    held_calls: int = 0
    """Likewise, its calls that wait for the other branches of a replay."""
    working: int = 0
    """The work that its own calls do now. See `Idleness.count`."""
    has_context: bool = dataclasses.field(default_factory=is_in_handler.get)
    """It has begun with the context of its handler."""
    counts: Counter[str] = dataclasses.field(default_factory=Counter)
    """See `Durable.count`."""
    last_writes: dict[str, str] = dataclasses.field(default_factory=dict)
    """By entry of a state: the name of this try's last `set` or `delete`."""

    @property
    def has_used(self) -> bool:
        return bool(self.answers or self.last_note or self.actions)

    def restart(self) -> None:
        """A try begins."""
        self.counts.clear()
        self.last_writes.clear()
        for shared in filter(None, self.resets):
            shared.pop()()
        self.resets.clear()

    @contextlib.contextmanager
    def entered(self, this_try: Try) -> Iterator[None]:
        scopes_token = entered_scopes.set((*entered_scopes.get(), self))
        tries_token = entered_tries.set((*entered_tries.get(), this_try))
        try:
            yield
        except Exception as error:
            this_try.error = error
            raise
        finally:
            this_try.has_ended = True
            entered_scopes.reset(scopes_token)
            entered_tries.reset(tries_token)


@dataclasses.dataclass(eq=False)
class Try:
    """One call of a step's function. Its branches may outlast it, as in a `gather` that has failed."""

    owner: object
    has_ended: bool = False
    error: Exception | None = None
    expiry: FlowbusError | None = None
    """Set when its `timeout` is over."""
    on_expiry: list[Callable[[], object]] = dataclasses.field(default_factory=list)


entered_scopes = contextvars.ContextVar[tuple[Scope, ...]]("flowbus_scopes", default=())
entered_tries = contextvars.ContextVar[tuple[Try, ...]]("flowbus_tries", default=())
