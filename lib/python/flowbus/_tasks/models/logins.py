"""A credential must stay off the disk, and may have expired by the next replay.

So a login is sent in every run. Any other request may have an effect, so it can be neither stored nor
repeated if it yields a credential. lib/client/tasks/models/logins.ts does the same.
"""

from __future__ import annotations

import re
from typing import Any
from urllib.parse import parse_qsl

from .growing_json import parse_json

# The ends of operations that only hand out a credential. `-` and `_` are left out.
_LOGIN = re.compile(
    r"/((user|admin|customer)?(log|sign)(in|on)(with\w+)?"
    r"|authenticate"
    r"|(get|issue|generate|obtain|refresh)?(access|id|auth|authorization|session|federation)?token"
    r"|(auth|token|jwt)/refresh"
    # OpenStack, GitHub's apps, OpenAI, Google and AWS.
    r"|auth/tokens|installations/\d+/accesstokens|realtime/clientsecrets|signjwt"
    r"|assumerole\w*|(admin)?initiateauth|getcredentialsforidentity)$"
)
# These need a secret in the request too. An API key is too little for a session, which may be a sandbox.
_LOGIN_WITH_SECRET = re.compile(r"(auth(?!or)|login|signin)\w*(/[^/]*)?$")
_LOGIN_WITH_PASSWORD = re.compile(r"(session|token)\w*(/[^/]*)?$")
_CHANGE_OF_ACCOUNT = re.compile(r"signup|regist|reset|change|update|revoke|logout|/(users|password)$")
_PASSWORD = re.compile(r"(?i)(pass(word|wd)?|pwd)$")
_SECRET = re.compile(r"(?i)(secret|api_?key|refresh_?token|assertion)$")
_MUTATION = re.compile(r"\s*mutation\b[^{]*\{\s*(\w+)")
_FORM = re.compile(rb"[\w.%-]+=\S*")

# Tokens of pages and of idempotency have other names.
_NAME = (
    rb"(?:\w{0,20}access[-_]?"
    rb"|(?:id|refresh|session|security|auth|authorization|authentication|bearer|api)[-_]?)?token"
    rb"|jwt|\w{0,20}(?:secret(?:[-_]?access)?(?:[-_]?key)?|password)|(?:api|private)[-_]?key"
)
# The name and the address of a coin are no secrets, nor is a masked value or a label with spaces.
_VALUE = rb'(?!\*|false\b|0x[\da-f]{40}")[^"<&\s]{5,}(?=["<&]|\s*$)'
# In a response with probabilities, a `token` is a word of an LLM.
_PROBABILITY = re.compile(rb'probs?"\s*:\s*[-\d\[{]')
# Text within a string of JSON has escaped quotes. It is somebody's document, such as a hit of a search.
_IN_TEXT = re.compile(
    rb'(?i)"(%b)"\s*:\s*"%b|(?:^|(?<!\\)")(?:Bearer [\w.~+/=-]{16,}"|eyJ[\w-]+\.eyJ)' % (_NAME, _VALUE)
)
_IN_XML = re.compile(rb"(?i)<(%b)>%b" % (_NAME, _VALUE))
_IN_FORM = re.compile(rb"(?i)(?:^|&)(%b)=%b" % (_NAME, _VALUE))
_IN_LOCATION = re.compile(rb"[?&#]((?:access|id)_token)=")
_HEADER = re.compile(r"(?i)^(set-cookie|authorization)$|token$")


def is_login(request: Any) -> bool:
    """Takes a request of httpx."""
    if request.method not in ("POST", "PUT"):
        return False
    fields = _fields_of(request)
    operation = _operation_of(request, fields)
    if _LOGIN.search(operation) or isinstance(fields.get("grant_type"), str):
        return True
    if request.method != "POST" or _CHANGE_OF_ACCOUNT.search(operation):
        return False
    if _LOGIN_WITH_SECRET.search(operation):
        return _has(fields, _SECRET) or _has(fields, _PASSWORD)
    return _has(fields, _PASSWORD) and _LOGIN_WITH_PASSWORD.search(operation) is not None


def credential_in(headers: Any, body: bytes, request: Any) -> str | None:
    """Names the credential in a response. Most servers set cookies, so these count only after a password."""
    found = (
        _IN_TEXT.search(body.replace(b'"token"', b"") if _PROBABILITY.search(body) else body)
        or (re.match(rb"\s*<", body) and _IN_XML.search(body))
        or (_FORM.fullmatch(body.strip()) and _IN_FORM.search(body))
        or _IN_LOCATION.search(headers.get("location", "").encode())
    )
    if found:
        return found[found.lastindex].decode() if found.lastindex else "a token"
    header = next(filter(_HEADER.search, headers), None)
    return header if header and _has(_fields_of(request), _PASSWORD) else None


def _fields_of(request: Any) -> dict[str, Any]:
    content = request.content
    body = dict(parse_qsl(content.decode("latin-1"))) if _FORM.fullmatch(content) else parse_json(content)
    return {**request.url.params, **(body if isinstance(body, dict) else {})}


def _has(fields: dict[str, Any], name: re.Pattern[str]) -> bool:
    return any(name.search(field) and isinstance(value, str) for field, value in fields.items())


def _operation_of(request: Any, fields: dict[str, Any]) -> str:
    """The path, and then the name that AWS, JSON-RPC or GraphQL give the call."""
    mutation = _MUTATION.match(str(fields.get("query")))
    in_body = fields.get("method") if "jsonrpc" in fields else mutation and mutation[1]
    call = request.headers.get("x-amz-target") or fields.get("Action") or in_body
    path = re.sub(r"(\.(php|json|aspx?)|/)$", "", request.url.path)
    operation = f"{path}/{call}" if isinstance(call, str) else path
    return re.sub("[.:]", "/", re.sub("[-_]", "", operation.lower()))
