"""Finds the secrets in an error. masking.ts and secrets.ts in lib/client/ have the same patterns."""

import collections
import logging
import os
import re
from collections.abc import Iterable
from urllib.parse import unquote

_NAME = re.compile(
    r"header|hdrs|cookie|authorization|passw|passphrase|secret|credential|apikey|accesskey"
    r"|(token|auth|jwt|bearer|pwd)$"
    r"|(?<!idempotency)(?<!foreign)(?<!primary)(?<!partition)(?<!sort)(?<!cache)(?<!routing)key$"
    r"|^(req|request|config|options|settings|env)$|^request(config|options|init|info|body)"
)
# The password and the keys in a URL, the key in a header, and a quoted field. Groups hold the text before.
_TEXT = re.compile(
    r"""(://[^\s/:@\[]{0,256}:)(?:(?!\d+[/?#])[^\s"']{1,256}|[^\s/@]{1,256})(?=@)"""
    r"""|([?&][\w-]{0,64}(?:key|token|secret|password|sig|signature)=|\bpassword=)[^\s&"']+"""
    r"|(\bBearer (?=[a-z]*[\d_.-]+\w)"
    r"|\bauthorization: ?(?:(?:Basic|Token) |(?:\w+ )?(?=[a-z]*[\d_-]\w{4}))|\bapi-key: ?)[\w.~+/=-]+"
    r"""|((?:api.?key|authorization|password|secret|_token)["']?(?:: ?|=)["'])[^"']+""",
    re.IGNORECASE,
)
_VARIABLE = re.compile(
    r"((?<!SORT_)(?<!PRIMARY_)(?<!PARTITION_)KEY|TOKEN|SECRET|PASSWORD|PASSPHRASE|_PASS|_PWD)$", re.IGNORECASE
)
# A path says where a secret is. A key in base64 may begin with / too, but has capitals and no dot.
_PATH = re.compile(r"/([^A-Z]*$|.*\.)")
_HEADER = re.compile(r"^(proxy-)?authorization$|(?<!idempotency)-key$|-token$", re.IGNORECASE)
_URL_PASSWORD = re.compile(r"\w[\w+.-]*://[^\s/:@]*:(\S+)@")
# A shorter value would also match harmless words.
_SHORTEST = 8
# The latest credentials that this process has sent.
_remembered: collections.deque[str] = collections.deque(maxlen=256)


def is_secret_name(name: object) -> bool:
    """Headers, the settings of a request, and keys."""
    if not isinstance(name, str):
        return False
    return _NAME.search(re.sub("[^a-z]", "", name.lower())) is not None


def remember_credentials(headers: Iterable[tuple[str, str]]) -> None:
    """`headers` are those of a request."""
    for name, value in headers:
        if _HEADER.search(name) and (secret := re.sub(r"^\w+ ", "", value)) not in _remembered.copy():
            _remembered.append(secret)


def _secrets_of(name: str, value: str) -> list[str]:
    """A driver decodes the password of a URL, and may then quote it."""
    password = found[1] if (found := _URL_PASSWORD.match(value)) else ""
    return [value if _VARIABLE.search(name) and not _PATH.match(value) else "", password, unquote(password)]


def _known_secrets() -> list[str]:
    """Longest first, so that no secret is cut by one that it contains."""
    values = [secret for variable in os.environ.copy().items() for secret in _secrets_of(*variable)]
    values += _remembered.copy()
    # A pasted key may be followed by a comment, and an error may quote it without that.
    lines = (line.strip() for value in values for line in value.split("\n"))
    return sorted((one for one in lines if len(one) >= _SHORTEST and one[0] != "#"), key=len, reverse=True)


def masked(text: str) -> str:
    for secret in _known_secrets():
        text = text.replace(secret, "***")
    return _TEXT.sub(r"\1\2\3\4***", text)


def mask_traceback(record: logging.LogRecord) -> bool:
    """A filter for the log. Formatters print `exc_text` in place of the exception, if it is set."""
    if record.exc_info:
        record.exc_text = masked(logging.Formatter().formatException(record.exc_info))
    return True
