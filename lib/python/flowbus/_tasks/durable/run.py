"""What all parts of one run of a durable handler know: its attempt, and the steps around a caller."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from ..._errors import FlowbusError
from ..._ground.content import Content
from .host import Host
from .order import Order
from .scopes import Scope, Try, entered_scopes, entered_tries, is_in_handler

# A handler whose wait has ended needs this long (s) to begin its next step, because it has another thread.
HOP = 0.02


class StepState:
    """What a call of a step leaves to the call that repeats it, in the next try of the step around both."""

    def __init__(self, name: str) -> None:
        self._closed = asyncio.Event()
        self._result: Content | None = None
        # The number of the checkpoint, if `_result` is an error.
        self._failed_at: float | None = None
        self._stored_at = 0.0
        self.scope = Scope(name)


class Run:
    def __init__(self, attempt: Host) -> None:
        self.attempt = attempt
        self.after_cycle: Callable[[Callable[[], object]], object] = attempt.calls.line.loop.call_soon
        """See `Handler.after_cycle`."""
        self.order = Order(lambda then: self.after_cycle(then))
        self.running: set[Scope] = set()
        self.unfinished: set[Scope] = set()
        """The steps that have no result, so that another attempt may run them again."""
        self.inner: dict[str, StepState] = {}
        """The steps inside other steps, which their next try calls again."""
        self.refusal: FlowbusError | None = None
        self._counts: Counter[str] = Counter()

    def refuse(self, refusal: FlowbusError) -> None:
        """Some model clients turn a spent budget into an empty answer. No step may store or act on that."""
        self.refusal = refusal
        for scope in self.steps:
            scope.refusal = refusal

    @property
    def around(self) -> list[Scope]:
        """The scopes around the caller."""
        return [scope for scope in entered_scopes.get() if scope.step is None or scope in self.running]

    @property
    def steps(self) -> list[Scope]:
        """The unfinished steps around the caller, also between two of their tries."""
        return [scope for scope in entered_scopes.get() if scope in self.unfinished]

    @property
    def tries(self) -> list[Try]:
        """Those around the caller, also if they have ended."""
        return [each for each in entered_tries.get() if each.owner is self]

    @property
    def is_left_behind(self) -> bool:
        """The caller is a branch that a finished step has left behind, so no replay will make its calls."""
        return any(each.has_ended for each in self.tries[-1:])

    @property
    def expiry(self) -> FlowbusError | None:
        """The error of a step around the caller whose `timeout` is over."""
        return next((each.expiry for each in self.tries if each.expiry), None)

    def check_caller(self, call: str | None = None) -> None:
        """A try that has failed does nothing further, or it would act beside the next one.

        A replay counts a `call`, so the step around that must be known.
        """
        if expiry := self.expiry:
            raise expiry.copy()
        if (tries := self.tries) and tries[-1].error is not None:
            raise tries[-1].error
        if call is None or is_in_handler.get() or self.around:
            return
        if step := next((scope.step for scope in self.running if scope.has_context), None):
            raise FlowbusError(
                "BAD_OPTION",
                f"A thread without the handler's context calls {call} while the step {step} runs, so a "
                "replay could not tell whether that step includes the call. Give the thread a copy of the "
                "context: pool.submit(contextvars.copy_context().run, function, *args).",
            )

    @property
    def step_name(self) -> str:
        """The innermost of `steps`, or an empty text."""
        return next((scope.step or "" for scope in reversed(self.steps)), "")

    def count(self, key: str) -> int:
        """Counts the calls with this key from 1, in this try of the innermost step, or else outside steps."""
        counts = next((scope.counts for scope in reversed(self.steps)), self._counts)
        counts[key] += 1
        return counts[key]

    def before_next_try(self, reset: Callable[[], object]) -> None:
        """Calls `reset` once, when a step around the caller begins its next try."""
        shared = [reset]
        for scope in self.steps:
            scope.resets.append(shared)
