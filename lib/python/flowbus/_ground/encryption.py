"""Encrypts and decrypts payloads and the texts of errors. docs/implementers/protocol.md has the format."""

from __future__ import annotations

import base64
import contextlib
import hmac
import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from .._errors import FlowbusError
from .checkpoint_names import RESOLVED, short_name_in
from .content import Content, Encoding

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

Key = str | bytes

_MARK = b"\xf5fbenc\x00\x01"
_ID, _SALT, _NONCE = slice(8, 12), slice(12, 20), slice(20, 32)
_ENCODINGS: dict[bytes, Encoding] = {b"\0": "bytes", b"\1": "text", b"\2": "json"}
_NUMBERS = {encoding: number for number, encoding in _ENCODINGS.items()}
_PAYLOADS_PER_SALT = 2**24
_MOST_KEYS = 16
# The letters behind the colon are the mark in base64.
_ERROR_TEXT = re.compile(r"encrypted:(9WZiZW5jAA[A-Za-z0-9+/]+=*)")
# The broker cuts longer texts, and nobody could decrypt the rest. These sizes (bytes) fit in base64.
_MOST_MESSAGE = 600
_MOST_STACK = 1400


class Unencrypted(Content):
    """A payload that is sent plain, even by a bus that encrypts."""


class Keyring:
    """The keys of a bus. Without any, it sends plain payloads and still recognises encrypted ones."""

    def __init__(self, option: Key | Sequence[Key] | None) -> None:
        given = [] if option is None else list(option) if isinstance(option, list | tuple) else [option]
        sends_plain = option is None or given[:1] == ["plain"]
        keys = [_parse(each) for each in given[sends_plain:]]
        if option is not None and not 1 <= len(keys) <= _MOST_KEYS:
            raise FlowbusError("BAD_OPTION", f"encryption_key needs 1 to {_MOST_KEYS} keys.")
        self._keys = {_mac(key, b"flowbus key id")[:4]: key for key in keys}
        self._id = None if sends_plain else next(iter(self._keys))
        self.encrypts = not sends_plain
        self.is_rotating = len(keys) > 1
        self._count = 0
        if keys:
            _cipher(keys[0], b"")  # A missing library shall fail `connect`, not the first message.

    def encrypt(self, content: Content, context: str) -> Content:
        """Only the line's loop may call this."""
        if self._id is None or isinstance(content, Unencrypted):
            return content
        if self._count % _PAYLOADS_PER_SALT == 0:
            self._salt = os.urandom(8)
            self._sealer = _cipher(self._keys[self._id], self._salt)
        self._count += 1
        nonce = os.urandom(12)
        sealed = self._sealer.encrypt(nonce, _NUMBERS[content.encoding] + content.payload, context.encode())
        return Content("bytes", b"".join((_MARK, self._id, self._salt, nonce, sealed)))

    def decrypt(self, content: Content, context: str) -> Content:
        """A plain payload stays as it is. One that cannot be decrypted raises when it is read."""
        if content.encoding != "bytes" or not (sealed := content.payload).startswith(_MARK):
            return content
        try:
            plain = self._open(sealed, context)
            content = Content(_ENCODINGS.get(plain[:1], "bytes"), plain[1:])
        except FlowbusError as error:
            content = Content("bytes", sealed)
            content._failure = error
        content.encrypted = True
        return content

    def _open(self, sealed: bytes, context: str) -> bytes:
        if not self._keys:
            raise FlowbusError(
                "CANNOT_DECRYPT", "The payload is encrypted. Give connect() its encryption_key."
            )
        if (key := self._keys.get(sealed[_ID])) is None:
            problem = f"The payload needs the key {sealed[_ID].hex()}, which this agent lacks."
            raise FlowbusError("CANNOT_DECRYPT", f"{problem} Add it to the list in encryption_key.")
        from cryptography.exceptions import InvalidTag

        try:
            return _cipher(key, sealed[_SALT]).decrypt(
                sealed[_NONCE], sealed[_NONCE.stop :], context.encode()
            )
        except (InvalidTag, ValueError):
            problem = "The payload was changed, or was encrypted for another sender, topic or task."
            raise FlowbusError("CANNOT_DECRYPT", f"{problem} Have its sender send it again.") from None

    def digestibles(self, payload: bytes) -> list[bytes]:
        """What an id may be derived from, by key. With the plain payload, the broker could test guesses."""
        macs = [_mac(key, b"flowbus subtask" + payload) for key in self._keys.values()]
        return macs if self.encrypts else [payload]

    def hides(self, error: object) -> bool:
        """An operator must be able to read CANNOT_DECRYPT. Only its stack may quote a secret."""
        return self.encrypts and getattr(error, "code", None) != "CANNOT_DECRYPT"

    def encrypt_message(self, text: str) -> str:
        return text if self._id is None else self._encrypt_text(text.encode(errors="replace")[:_MOST_MESSAGE])

    def encrypt_stack(self, text: str) -> str:
        """Keeps the end, where Python has the innermost call."""
        return text if self._id is None else self._encrypt_text(text.encode(errors="replace")[-_MOST_STACK:])

    def _encrypt_text(self, cut: bytes) -> str:
        sealed = self.encrypt(Content("text", cut.decode(errors="ignore").encode()), "error")
        return f"encrypted:{base64.b64encode(sealed.payload).decode()}"

    def decrypt_error(self, text: str) -> str:
        """The broker may have put words of its own around the encrypted text."""

        def read(found: re.Match[str]) -> str:
            with contextlib.suppress(FlowbusError, ValueError):
                return self.decrypt(Content("bytes", base64.b64decode(found[1])), "error").text()
            return "The text of the error is encrypted, and this agent lacks its key."

        return _ERROR_TEXT.sub(read, text)


def topic_context(sender: str, topic: str) -> str:
    """The context of a message or a task. An asker on the JSON protocol does not know its reply address."""
    return f"{sender} {'_reply' if topic.startswith('_reply.') else topic}"


def full_kind(event: dict[str, Any]) -> str:
    """The kind as encryption covers it. So one checkpoint cannot pass as another."""
    return f"checkpoint {event['checkpoint']['name']}" if "checkpoint" in event else str(event["kind"])


def event_context(sender: str, kind: str, address: str) -> str:
    if kind.startswith(f"checkpoint {RESOLVED}"):
        return value_context(sender, short_name_in(kind.partition(" ")[2]), address.partition("@")[2])
    return f"{sender} {kind} {address}"


def value_context(sender: str, short_name: str, mailbox: str) -> str:
    """The value of a promise is encrypted once for all tasks of its mailbox."""
    return f"{sender} promise {short_name} {mailbox}"


def entry_context(state: str, key: str) -> str:
    """Many agents write one entry, and a handler does not know the mailbox of its state."""
    return f"state\n{state}\n{key}"


def _parse(key: object) -> bytes:
    if isinstance(key, str):
        with contextlib.suppress(ValueError):
            key = base64.b64decode(key.strip(), validate=True)
    if isinstance(key, bytes | bytearray) and len(key) == 32:
        return bytes(key)
    # The message does not quote the value, which may be nearly a key.
    rule = "encryption_key must be 32 bytes, their base64 as a string, or a list of such keys."
    mark = 'Read a file that has a byte order mark with encoding="utf-8-sig".'
    raise FlowbusError("BAD_OPTION", f"{rule} {mark} Make a key with: openssl rand -base64 32")


def _mac(key: bytes, text: bytes) -> bytes:
    return hmac.digest(key, text, "sha256")


def _cipher(key: bytes, salt: bytes) -> AESGCM:
    try:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM
    except ImportError:
        advice = "Install flowbus with the extra, as flowbus[encryption], or run: pip install cryptography"
        raise FlowbusError("BAD_OPTION", f"encryption_key needs the package cryptography. {advice}") from None
    return AESGCM(_mac(key, b"flowbus subkey" + salt))
