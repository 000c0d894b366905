"""Runs a request that may act, and that calls no model, as a tool of a durable handler.

So a replay gets its response, and a changed request stops the task instead of acting again.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable
from typing import Any

from ..._errors import FlowbusError
from ..._ground.secrets import masked
from ..durable.checkpoints import as_unstorable
from ..durable.durable import Durable
from ..durable.host import Host
from ..durable.step_call import run_step
from ..durable.step_run import Tries
from ..durable.tools import MOST_TOOL_NAME, ToolRun, Tools
from .logins import credential_in
from .model_call import MOST_ANSWER, MOST_REFUSAL, ModelCall
from .refusals import Reply, refusal_for
from .stored_answer import head_of

_REQUEST_TOOL = re.compile(r"[A-Z]+ \S+ [0-9a-f]{20}-")
# A wider rule would take requests for equal that differ in a parameter such as `key` or `env`.
_CREDENTIAL = re.compile(r"(?i)^(api|access|auth)[-_]?(key|token)$|^sig$|signature$")
_BOUNDARY = re.compile(r'(?i)boundary="?([^";]+)')


class RefusedRequest(Exception):
    """Stands for a status of 400 or more. That makes the step a failed one, which a retry may run again."""

    def __init__(self, status: int, kept: dict[str, str], body: bytes) -> None:
        super().__init__(f"The server has answered with the status {status}.")
        # A stored error loses an attribute with the name `headers`.
        self.status, self.kept = status, kept
        self.flowbus_verbatim = masked(body[:MOST_REFUSAL].decode(errors="ignore")).encode()


class OtherRequests:
    def __init__(self, durable: Durable) -> None:
        self._durable = durable
        # Release 0.5.0 has sent such requests without storing them, so the first may precede finished tools.
        self._tools = Tools(durable, may_be_inserted=not any(map(_REQUEST_TOOL.match, durable.history.known)))

    async def respond(self, request: Any, send: Callable[[], ModelCall]) -> Reply:
        """A conversation's name finds no such request, because a changed one may be another effect."""
        durable, url = self._durable, request.url
        tool = f"{request.method} {url.netloc.decode()}"[:MOST_TOOL_NAME]
        try:
            durable.check_caller("an HTTP client that was made outside the step")
            run = ToolRun(self._tools, tool, _input_of(request), None, Tries(most=1, backoff=0, timeout=None))
            stored = await run_step(run, lambda: _storable(send(), request, durable.attempt), ())
        except RefusedRequest as refused:
            return Reply(refused.status, getattr(refused, "kept", {}), refused.flowbus_verbatim)
        except FlowbusError as error:
            if durable.attempt.ended is not None:
                raise
            return refusal_for(error)
        head, _, body = stored.partition(b"\n")
        status, headers = json.loads(head)
        return Reply(status, headers, body)


def _input_of(request: Any) -> list[object]:
    """Leaves out what may differ between runs: a key in the query, and the boundary of a form."""
    url, body = request.url, request.content
    query = [pair for pair in url.params.multi_items() if not _CREDENTIAL.search(pair[0])]
    if boundary := _BOUNDARY.search(request.headers.get("content-type", "")):
        body = body.replace(boundary[1].encode(), b"")
    return [url.scheme, url.netloc.decode(), url.path, query, hashlib.sha256(body).hexdigest()]


async def _storable(call: ModelCall, request: Any, attempt: Host) -> bytes:
    """A line of JSON with the status and the headers, and then the body."""
    try:
        status, all_headers = await call.head()
        body = bytearray()
        while len(body) <= MOST_ANSWER and (part := await call.read()):
            body += part
    finally:
        await call.close()
    status, headers = head_of(status, all_headers)
    if status >= 400:
        raise RefusedRequest(status, headers, bytes(body))
    if len(body) > MOST_ANSWER:
        problem = f"A response has more than {MOST_ANSWER} bytes, so it cannot be stored."
        remedy = "Make the request inside task.step(), and return what you need of it."
        raise as_unstorable(FlowbusError("PAYLOAD_TOO_LARGE", f"{problem} {remedy}"))
    if credential := credential_in(all_headers, bytes(body), request):
        error = FlowbusError(
            "SECRET_IN_RESPONSE",
            f"The response to a {request.method} to {request.url.netloc.decode()} has a credential "
            f"({credential}), so task.http_client() cannot store it. If the request is a login, send it with "
            "another client. Otherwise make it inside task.step(), and return no secret.",
        )
        attempt.fail(error, error)  # A client or a retry would repeat the request, which has had its effect.
        raise error.copy()
    return json.dumps([status, headers]).encode() + b"\n" + body
