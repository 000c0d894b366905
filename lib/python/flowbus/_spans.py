"""Records the OpenTelemetry spans of lib/client/tracing.ts. docs/metrics.md lists them.

Only this module imports OpenTelemetry. The active span is a context variable, so it follows each call to
the line's loop, and each handler to its loop or thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import time
import traceback
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import cast

from opentelemetry import context, trace
from opentelemetry.trace import Span, SpanContext, SpanKind
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ._connection.line import Event, Line
from ._errors import FlowbusError, describe
from ._ground.checks import given as without_none
from ._ground.content import Content
from ._ground.secrets import masked
from ._ground.threads import log
from ._ground.trace import NO_SPAN, During, EndCall, Tracing, traceparent
from ._mailboxes import Job
from ._receiving.messages import Message
from ._tasks.working.task import Task

# The names that the SDKs, the command line and the JSON protocol give to an agent without one.
_GENERATED_NAME = re.compile(
    r"(agent-([01][0-9a-z]{6}){2}|cli-[0-9a-f]{8}|py-[0-9a-f]{16}|guest-\d+-[0-9a-z]+-[0-9a-z]+)"
    r"(~[0-9a-f]{16})?"
)
# The operations besides `chat`, by `PaidRequest.format`.
_OPERATIONS = {"^embed": "embeddings", "(?i)generateContent": "generate_content"}
# By the host, or else by the API, which is all that the URL of a gateway tells.
_PROVIDERS = {
    r"^[^/]*\.openai\.azure\.com/": "azure.ai.openai",
    r"^[^/]*\.azure\.com/": "azure.ai.inference",
    r"^generativelanguage\.googleapis\.com/": "gcp.gemini",
    r"^[^/]*aiplatform\.googleapis\.com/": "gcp.vertex_ai",
    r"^bedrock[^/]*\.(amazonaws\.com|api\.aws)/": "aws.bedrock",
    r"^api\.groq\.com/": "groq",
    r"^api\.mistral\.ai/": "mistral_ai",
    r"^api\.deepseek\.com/": "deepseek",
    r"^api\.x\.ai/": "x_ai",
    r"^api\.perplexity\.ai/": "perplexity",
    r"^api\.cohere\.(ai|com)/": "cohere",
    r"/messages$": "anthropic",
    r":\w+$": "gcp.gen_ai",
    r"/(invoke|converse)$": "aws.bedrock",
    r"/api/(chat|generate|embed)$": "ollama",
}
_MOST_UNFINISHED = 1024
# An export that blocks for longer (s) gets a warning.
_SLOW_EXPORT = 1.0
# The traceparent of the message whose consumer span encloses the running code.
_handled: ContextVar[str | None] = ContextVar("flowbus_handled", default=None)


class Spans(Tracing):
    def __init__(self, line: Line) -> None:
        self._line, self._tracer = line, trace.get_tracer("flowbus")
        # The last span of each unfinished job, to which the next attempt links.
        self._unfinished: dict[object, SpanContext] = {}
        self._warnings: set[str] = set()

    def sending(self, operation: str, topic: str, op: Event, given: str | None) -> During:
        return self._produce(operation, topic, op) if given is None and _has_provider() else NO_SPAN

    def handling(self, pattern: str, group: str | None, message: Content) -> During:
        if not _has_provider():
            return NO_SPAN
        message = cast(Message, message)
        return self._consume(pattern, group, message._event, message, message._job)

    def working(self, topic: str, task: Content) -> During:
        return self._work(topic, cast(Task, task)) if _has_provider() else NO_SPAN

    def step(self, name: str) -> During:
        return self._inner("step", {"flowbus.step.name": name})

    def tool(self, name: str) -> During:
        attributes = {"gen_ai.operation.name": "execute_tool", "gen_ai.tool.name": name}
        return self._inner(f"execute_tool {name}", attributes)

    def model_call(self, model: str, format: str = "", place: str = "") -> EndCall:
        operation = next((name for form, name in _OPERATIONS.items() if re.search(form, format)), "chat")
        attributes = {"gen_ai.operation.name": operation, "gen_ai.request.model": model}
        if place:
            providers = (name for form, name in _PROVIDERS.items() if re.search(form, place))
            attributes["gen_ai.provider.name"] = next(providers, "openai")
        span = self._start(f"{operation} {model}", None, SpanKind.CLIENT, attributes)

        def end(usage: Event | None, error: BaseException | str | None, answered_by: str | None) -> None:
            if answered_by is not None:
                span.set_attribute("gen_ai.response.model", answered_by)
            if usage is not None:
                span.set_attribute("gen_ai.usage.input_tokens", usage["input"])
                span.set_attribute("gen_ai.usage.output_tokens", usage["output"])
            if error is not None:
                self._record(span, error)
            self._end(span)

        return end

    def _inner(self, name: str, attributes: Event) -> During:
        if not _has_provider():
            return NO_SPAN
        return self._during(self._start(name, None, SpanKind.INTERNAL, attributes))

    def _messaging(self, type: str, operation: str, topic: str) -> Event:
        return {
            "messaging.system": "flowbus",
            "messaging.client.id": self._line.agent_id,
            "messaging.operation.type": type,
            "messaging.operation.name": operation,
            "messaging.destination.name": topic,
        }

    def _produce(self, operation: str, topic: str, op: Event) -> During:
        name, attributes = f"{operation} {_template_of(topic)}", self._messaging("send", operation, topic)
        span = self._start(name, _parent_of_call(), SpanKind.PRODUCER, attributes)
        if (own := span.get_span_context()).is_valid:
            op["traceparent"] = f"00-{own.trace_id:032x}-{own.span_id:016x}-{own.trace_flags:02x}"
        return self._during(span)

    @contextlib.contextmanager
    def _consume(
        self, pattern: str, group: str | None, event: Event, content: Content, job: Job | None
    ) -> Iterator[Span]:
        template, sent_in = _template_of(pattern), _context_of(event.get("traceparent"))
        attributes = self._messaging("process", "process", event["topic"]) | {
            "messaging.destination.template": template,
            "messaging.consumer.group.name": group,
            "messaging.message.id": event.get("id"),
            "messaging.message.conversation_id": event.get("correlation"),
            "messaging.flowbus.sender": event["from"],
            "messaging.flowbus.priority": event.get("priority"),
            "messaging.flowbus.redelivered": None if job is None else event.get("redelivered", 0),
        }
        # A live message that a group has stored may have no id.
        key = job and (pattern, group, event["from"], event.get("id") or event["offset"])
        earlier = _span_in(sent_in), self._unfinished.pop(key, trace.INVALID_SPAN_CONTEXT)
        links = [trace.Link(each) for each in earlier if each.is_valid]
        # A replayed message starts a new trace, because its sender's trace may have ended long ago.
        parent = context.Context() if event.get("replayed") or event.get("retained") else sent_in
        span = self._start(
            f"process {template}", parent, SpanKind.CONSUMER, without_none(**attributes), links
        )
        if span.is_recording() and content._failure is None:  # `payload` encodes the JSON again.
            span.set_attribute("messaging.message.body.size", len(content.payload))
        if job is not None:
            self._unfinished[key] = span.get_span_context()
            if len(self._unfinished) > _MOST_UNFINISHED:
                del self._unfinished[next(iter(self._unfinished))]
        _handled.set(event.get("traceparent"))
        with self._during(span, parent):
            yield span
            if job is not None and job.nack_reason is not None:
                self._fail(span, "nack", job.nack_reason)
            else:
                self._unfinished.pop(key, None)

    @contextlib.contextmanager
    def _work(self, topic: str, task: Task) -> Iterator[None]:
        attempt = task._scope
        with self._consume(topic, None, attempt.job.event, task, attempt.job) as span:
            if task.address is not None:
                span.set_attribute("flowbus.task.address", task.address)
            span.set_attribute("flowbus.task.attempt", task.attempt)
            try:
                yield
            except asyncio.CancelledError:  # Only the attempt knows why its handler was stopped.
                if task.suspended:
                    span.set_attribute("flowbus.task.suspended", True)
                elif attempt.ended is not None:
                    self._record(span, attempt.ended)
                raise

    @contextlib.contextmanager
    def _during(self, span: Span, parent: context.Context | None = None) -> Iterator[None]:
        """Makes the span active, and ends it afterwards. A suspension is no failure."""
        token = context.attach(trace.set_span_in_context(span, parent))
        try:
            yield
        except Exception as error:
            if not isinstance(error, FlowbusError) or error.code != "TASK_SUSPENDED":
                self._record(span, error)
            raise
        finally:
            context.detach(token)
            self._end(span)

    def _start(
        self,
        name: str,
        parent: context.Context | None,
        kind: SpanKind,
        attributes: Event,
        links: Sequence[trace.Link] = (),
    ) -> Span:
        """This and `_end` run the program's sampler and processors, whose errors must not fail the work."""
        try:
            return self._tracer.start_span(name, parent, kind, attributes, links)
        except Exception as error:
            self._warn_once("OpenTelemetry failed to start a span. The work goes on without it.", error)
            return trace.NonRecordingSpan(_span_in(parent))

    def _end(self, span: Span) -> None:
        began = time.monotonic()
        try:
            span.end()
        except Exception as error:
            self._warn_once("OpenTelemetry failed to end a span. The work goes on without it.", error)
        if time.monotonic() - began > _SLOW_EXPORT:
            self._warn_once(
                f"The export of a span has held up the bus for more than {_SLOW_EXPORT:g} s. "
                "Use a BatchSpanProcessor, or pass open_telemetry=False to connect()."
            )

    def _warn_once(self, warning: str, error: Exception | None = None) -> None:
        if warning not in self._warnings:
            self._warnings.add(warning)
            log.warning(warning, exc_info=error)

    def _record(self, span: Span, error: BaseException | str) -> None:
        if isinstance(error, str):
            span.add_event("exception", {"exception.message": self._redacted(error)})
            self._fail(span, "_OTHER", error)
            return
        # `record_exception` would export the texts unchanged.
        kind, message = type(error).__name__, describe(error)
        attributes = {
            "exception.type": kind,
            "exception.message": self._redacted(message.removeprefix(f"{kind}: ")),
            "exception.stacktrace": self._redacted("".join(traceback.format_exception(error))),
        }
        span.add_event("exception", attributes)
        self._fail(span, error.code if isinstance(error, FlowbusError) else kind, message)

    def _fail(self, span: Span, type: str, message: str) -> None:
        span.set_attribute("error.type", type)
        span.set_status(trace.Status(trace.StatusCode.ERROR, self._redacted(message)))

    def _redacted(self, text: str) -> str:
        """The text of an error may quote an API key, or a payload that the bus encrypts."""
        return "(hidden, because the bus encrypts)" if self._line.keys.encrypts else masked(text)


def _has_provider() -> bool:
    """Other packages often install the API without a provider. A program may set one after `connect`."""
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def _context_of(header: str | None) -> context.Context:
    """The context is empty if the traceparent is missing or malformed."""
    return TraceContextTextMapPropagator().extract({"traceparent": header or ""}, context.Context())


def _span_in(where: context.Context | None) -> SpanContext:
    return trace.get_current_span(where).get_span_context()


def _parent_of_call() -> context.Context | None:
    """None means the active span. A loop over messages, or the user, may have named another trace."""
    if traceparent.get() in (None, _handled.get()):
        return None
    named = _context_of(traceparent.get())
    return named if _span_in(named).is_valid and _span_in(named).trace_id != _span_in(None).trace_id else None


def _template_of(topic: str) -> str:
    """Tracing tools group spans by name. So a name leaves out the levels that are new in each run."""
    if topic.startswith("_reply."):
        return "_reply.**"
    return ".".join("*" if _GENERATED_NAME.fullmatch(level) else level for level in topic.split("."))
