"""`Task.on_cancel`."""

from __future__ import annotations

from collections.abc import Mapping

from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.checkpoint_names import ON_CANCEL
from ..._ground.generics import NO_DATA, Input
from ..._ground.schemas import Capability, check_input, encode_input
from ..._ground.threads import on_line
from ..._ground.trace import outgoing
from .asking import Asker, _mailbox, _text, task_fields


@on_line
async def on_cancel(
    self: Asker,
    to: str | Capability[Input],
    data: Input = NO_DATA,
    *,
    id: str | None = None,
    retry: bool | int = False,
    conversation: str | None = None,
    labels: Mapping[str, str] | None = None,
    tenant: str | None = None,
    key: str | None = None,
    priority: check.Priority | None = None,
    headers: Mapping[str, str] | None = None,
    traceparent: str | None = None,
) -> None:
    """Stores a task that the broker submits once if this one is cancelled or passes its deadline.

    That happens also while this task is suspended, and afterwards only a fresh retry is allowed.
    The rights and the options are those of `subtask`. `data` must fit into a frame.
    """
    scope, content = self._scope, encode_input(to, data, checks=False)
    if scope.parent is None:
        raise FlowbusError("UNKNOWN_TASK", "A plain job has no clean-up. Send it with bus.task().")
    op = task_fields(
        to,
        **dict.fromkeys(("deadline", "delay", "budget", "wait_for_worker")),
        retry=retry,
        conversation=conversation,
        labels=labels,
        tenant=tenant,
        key=key,
        priority=check.priority(priority) or scope.priority,
        headers=headers,
    )
    op |= scope.naming(is_chosen=id is not None)
    # Clean-ups count apart from subtasks, so a deploy that adds one changes no subtask's id.
    id = _text("id", id) or scope.new_id(f"{ON_CANCEL} {_mailbox(to)}", content, "clean-up")
    op |= check.given(op="onCancel", id=id, traceparent=outgoing(traceparent), parent=scope.parent)
    if op["id"] not in scope.known_ids():  # What an earlier run has submitted stays accepted.
        check_input(to, data, content)
    await scope.submit("clean-up", _mailbox(to), id, content, lambda: scope.calls.ask(op, content))
