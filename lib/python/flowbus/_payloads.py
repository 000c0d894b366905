"""Sends and receives payloads of any size. See "Large payloads" in docs/json.md."""

from __future__ import annotations

import asyncio
import json
import secrets
import zlib

from ._connection.line import CALL_TIMEOUT, Event, Line
from ._errors import FlowbusError
from ._ground.checkpoint_names import short_name_of
from ._ground.content import Content, decode, encode, message_of
from ._ground.encryption import entry_context, event_context, full_kind, topic_context, value_context
from ._ground.names import needs_digest
from ._ground.repeating import is_worth_repeating

# Room in a message for the ref and the encoding, and for the fields of a put.
_SPARE = 128
# The payload of a task or an event travels with its call up to this size.
_MOST_CARRIED = 1 << 20


async def call_with(
    line: Line, op: Event, content: Content, *, timeout: float | None = CALL_TIMEOUT, repeat: bool = False
) -> Event:
    """Like `line.call`, for an operation with a payload. It uploads what does not fit into the operation."""
    # An empty last value stays plain, so that the broker clears the topic.
    if line.keys.encrypts and (not op.get("retain") or content.payload):
        if needs_digest(op):
            op = op | {"digest": zlib.crc32(line.keys.digestibles(content.payload)[0])}
        content = line.keys.encrypt(content, _context(op.get("as", line.agent_id), op))
    payload = content.payload
    if not payload or len(payload) + len(message_of(op)) <= _part_size(line):
        # A value that JSON writes as a string, such as a UUID or an enum, arrives as text.
        if content.encoding == "json" and payload.startswith(b'"'):
            content = encode(json.loads(payload))
        return await line.call(op, timeout=timeout, repeat=repeat, content=content)

    if op["op"] in ("task", "step") and len(payload) <= min(_MOST_CARRIED, line.welcome["maxMessage"]):
        try:
            return await _carry(line, op, content, timeout)
        except FlowbusError as error:
            # The pool has refused the parts. An upload of its own waits for room.
            if error.code != "PAYLOAD_GONE":
                raise

    async def attempt(left: float) -> Event:
        deadline = line.loop.time() + left
        name = await line.repeating(
            lambda left: _upload(line, content, left), timeout=left, repeat=_may_upload_again
        )
        return await line.start({**op, "upload": name}, timeout=deadline - line.loop.time(), bound=True)

    return await line.repeating(attempt, timeout=timeout, repeat=repeat)


def _context(sender: str, op: Event) -> str:
    """Where the receiver will find the payload of `op`. It cannot be decrypted anywhere else."""
    if op["op"] == "step":
        return event_context(sender, full_kind(op), op["task"])
    if op["op"] == "state":
        return entry_context(op["name"], op["key"])
    if topic := op.get("topic") or op.get("replyTo"):
        return topic_context(sender, topic)
    to = op.get("to", op)
    if op["op"] == "resolve":
        mailbox = f"agent:{to}" if isinstance(to, str) else f"capability:{to['capability']}"
        return value_context(sender, short_name_of(op["name"]), mailbox)
    return topic_context(sender, f"_agent.{to}" if isinstance(to, str) else f"_capability.{to['capability']}")


def _carry(line: Line, op: Event, content: Content, timeout: float | None) -> asyncio.Future[Event]:
    payload, name, stride = content.payload, secrets.token_hex(8), _part_size(line)
    put = {"op": "put", "upload": name}
    first = {**put, "size": len(payload)}
    puts = [
        message_of(put if at else first, Content(content.encoding, payload[at : at + stride]))
        for at in range(0, len(payload), stride)
    ]
    return line.start({**op, "upload": name}, timeout=timeout, ahead=puts)


def _part_size(line: Line) -> int:
    return int(line.welcome["maxPayload"] - _SPARE)


async def _upload(line: Line, content: Content, timeout: float) -> str:
    payload, name = content.payload, secrets.token_hex(8)
    most = line.welcome["maxMessage"]
    if len(payload) > most:
        problem = f"The payload has {len(payload)} bytes, and the broker takes {most}."
        raise FlowbusError("PAYLOAD_TOO_LARGE", f"{problem} Send less, or raise its setting maxMessage.")
    deadline = line.loop.time() + timeout
    put = {"op": "put", "upload": name}
    await line.start({**put, "size": len(payload), "encoding": content.encoding}, timeout=timeout)
    stride = _part_size(line)
    for first in range(0, len(payload), 16 * stride):
        left = deadline - line.loop.time()
        starts = range(first, min(first + 16 * stride, len(payload)), stride)
        parts = (Content(content.encoding, payload[at : at + stride]) for at in starts)
        await asyncio.gather(*(line.start(put, timeout=left, bound=True, content=part) for part in parts))
    return name


def is_large(event: Event) -> bool:
    """Whether only `receive` gives the content of a message, reply or event. Otherwise `decode` does too."""
    return "payload" in event or "error" in event


async def receive(line: Line, event: Event, *, timeout: float | None = CALL_TIMEOUT) -> Content:
    """The content of a message, reply or event. It fetches a large payload, and raises for a damaged one."""
    if "error" in event:
        raise FlowbusError(event["error"], "The broker could not unpack the payload. Check its sender.")
    if "payload" not in event:
        return decode(event)
    address, encoding = event["payload"]["address"], event["payload"]["encoding"]

    async def attempt(left: float) -> Content:
        parts: list[bytes] = []
        op = {"op": "fetch", "address": address, "binary": True}
        await line.start(op, timeout=left, each=lambda part: parts.append(part["data"]))
        return Content(encoding if encoding in ("text", "json") else "bytes", b"".join(parts))

    return await line.repeating(attempt, timeout=timeout, repeat=is_worth_repeating)


def skip(line: Line, event: Event) -> None:
    """Frees the large payload of a live message that nobody will read. Its publisher may wait for that."""
    if "payload" in event:
        line.send({"op": "done", "address": event["payload"]["address"]})


def _may_upload_again(error: FlowbusError) -> bool:
    """Nothing is published before an upload is whole, so it can also wait for free space in the pool."""
    return is_worth_repeating(error) or error.code == "POOL_FULL"
