"""The checkpoints that the client stores for itself. No step of a user has a name that begins with `@`."""

import re

MODEL = "@model "
"""The name of a model's answer begins with this."""
FAILED = "@failed "
"""Holds what the handler has got of a call without a whole answer. The name goes on like an answer's."""
RETHROWN = "@rethrown"
"""Lists the stored errors that this run has raised again. Its later actions may depend on them."""
LATE = "@late"
"""Lists the actions that the handler is about to begin after a timer or I/O of its own."""
RULES = "@rules"
"""The events before this may be those of release 0.4.0 or an earlier one."""
NOW = "@now "
"""Holds the result of `task.now()`. The name goes on with a digest of the enclosing step, and a count."""
FORGET = "@forget"
"""Lists answers that no later run may replay."""
REUSED = "@reused "
"""Lists the answers that changed requests have got. The name goes on with their numbers, for timelines."""
DIVERGED = "@diverged"
FINDINGS = "@findings"
"""Only earlier releases have stored these two. The findings list the model calls that have failed."""
USED = "@used"
"""Lists the answers, notes and actions inside a step. They serve no other call."""
TEXT = "@text"
"""Holds the text of the next checkpoint, if that is no catch-up point."""
REWRITE = "@rewrite"
"""Takes the text back. Readers of text get it as a `begin`, and the worker writes again what still holds."""
ENDED = "@ended"
"""Lists waits that have ended beside other work, in their order.

Also names the values that a schema left unchanged, and the usage that the handler has added outside steps.
"""
ENTERED = "@entered"
"""Names a running step that is about to ask, or to begin a step or a subtask. A replay may begin it again."""
TURNS = "@earlier "
"""Says which turns `task.turns()` has given. The name goes on with their limit."""
COPIED_TURNS = "@turns "
"""Only releases up to 0.4.0 store this in its place. It holds the turns themselves."""
CHECKED = "@checked "
"""Holds what a schema has made of the input or of a subtask's result. The name goes on with which."""
PROMPT = "@prompt "
"""Holds the request of a model call. The name goes on like that of the answer."""
AWAITED = "@promise "
"""Begins a wait for a promise. The name goes on with the wait's id: a short name, a digest and a count."""
RESOLVED = "@resolved "
TIMED_OUT = "@timed-out "
"""One of these two ends that wait. The name goes on with the same id."""
STATE = "@state "
"""Holds the result of a call of a shared state. The name goes on with the call, a digest and a count."""
ON_CANCEL = "@on-cancel"
"""The broker stores a clean-up under this name."""
TOOL_STEP = re.compile(r"((?P<tool>.+) (?P<scope>[0-9a-f]{4})[0-9a-f]{16}-\d+)(?: [0-9a-f]{8})?")
"""A step of `task.tool()`: the tool, digests of its scope and input, a count, and a digest of its id."""
_MOST_SHORT_NAME = 88


def short_name_of(name: str) -> str:
    """Stands for the name of a promise in the names of checkpoints, which are shorter."""
    start = name.encode(errors="replace")[:_MOST_SHORT_NAME].decode(errors="ignore")
    return name if len(start) == len(name) else f"{start}…"


def short_name_in(checkpoint: str) -> str:
    """The short name of the promise that a checkpoint belongs to."""
    return checkpoint.partition(" ")[2].rpartition(" ")[0]
