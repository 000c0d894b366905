"""The checkpoints that the client stores for itself. No step of a user has a name that begins with `@`."""

import re

MODEL = "@model "
"""The name of a model's answer begins with this."""
FORGET = "@forget"
"""Lists answers that no later run may replay."""
REUSED = "@reused "
"""Lists the answers that changed requests have got. The name goes on with their numbers, for timelines."""
DIVERGED = "@diverged"
"""The task is about to fail with REPLAY_DIVERGED, for doubts about the answer with this number."""
FINDINGS = "@findings"
"""Lists facts about model calls that later replays need. `Finding` of the TypeScript SDK describes them."""
USED = "@used"
"""Lists the answers and notes that a step has taken. They serve no other call."""
TEXT = "@text"
"""Holds the text of the next checkpoint, if that is no catch-up point."""
ENDED = "@ended"
"""Lists waits that have ended beside other work, in their order, and values that a schema left unchanged."""
ENTERED = "@entered"
"""Names a running step that is about to ask, or to begin a step or a subtask. A replay may begin it again."""
TURNS = "@turns "
"""Holds the earlier turns that `task.turns()` has given. The name goes on with their limit."""
CHECKED = "@checked "
"""Holds what a schema has made of the input or of a subtask's result. The name goes on with which."""
PROMPT = "@prompt "
"""Holds the request of a model call. The name goes on like that of the answer."""
ON_CANCEL = "@on-cancel"
"""The broker stores a clean-up under this name."""
BOOKKEEPING = (FORGET, REUSED, DIVERGED, FINDINGS, USED, TEXT, ENDED, ENTERED, CHECKED, PROMPT, ON_CANCEL)
"""These are no results of the handler."""
TOOL_STEP = re.compile(r"((?P<tool>.+) (?P<scope>[0-9a-f]{4})[0-9a-f]{16}-\d+)(?: [0-9a-f]{8})?")
"""A step of `task.tool()`: the tool, digests of its scope and input, a count, and a digest of its id."""

# So many numbers fit into a name.
_MOST_SHOWN_REUSES = 10


def name_of_reuses(calls: list[int]) -> str:
    more = len(calls) - _MOST_SHOWN_REUSES
    return (
        REUSED + ", ".join(map(str, calls[:_MOST_SHOWN_REUSES])) + (f" and {more} more" if more > 0 else "")
    )
