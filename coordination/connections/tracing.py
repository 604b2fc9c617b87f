"""Optional OpenTelemetry tracing. No other module imports that library.

A project that sets a tracer provider has already imported OpenTelemetry, so this module never
imports it first. Without a provider, each function here returns after one quick check.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    from opentelemetry import trace

HEADER = "traceparent"
"""The W3C Trace Context header that identifies a span to other processes."""

Attributes = Mapping[str, str | int | bool]
Kind = Literal["INTERNAL", "CLIENT", "CONSUMER"]


class _Redaction:
    """The functions that mask secrets in tracing spans.

    They depend on the settings, so higher-level code supplies them through `set_redaction`.
    """

    text: Callable[[str], str] = str
    exception: Callable[[BaseException], BaseException] = lambda error: error


def set_redaction(
    text: Callable[[str], str], exception: Callable[[BaseException], BaseException]
) -> None:
    """Set the functions that mask secrets in a span's attributes, status and exceptions."""
    _Redaction.text, _Redaction.exception = text, exception


def _redacted(attributes: Attributes) -> Attributes:
    return {
        name: _Redaction.text(value) if isinstance(value, str) else value
        for name, value in attributes.items()
    }


class RecordedSpan:
    """A span that is being recorded."""

    __slots__ = ("_span",)

    def __init__(self, span: trace.Span) -> None:
        self._span = span

    @property
    def traceparent(self) -> str:
        """The `traceparent` header that identifies this span to other processes."""
        ids = self._span.get_span_context()
        return f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"

    def set_attributes(self, attributes: Attributes) -> None:
        """Add attributes that were not known when the span started."""
        self._span.set_attributes(_redacted(attributes))

    def fail(self, reason: str) -> None:
        """Set the span's status to error."""
        from opentelemetry.trace import Status, StatusCode

        self._span.set_status(Status(StatusCode.ERROR, _Redaction.text(reason)))

    def end(self) -> None:
        """End the span."""
        self._span.end()


def is_enabled() -> bool:
    """Return whether a tracer provider is set in this process."""
    # OpenTelemetry 1.0 lacks this class, and cannot say whether a provider is set.
    if not hasattr(sys.modules.get("opentelemetry.trace"), "ProxyTracerProvider"):
        return False
    from opentelemetry import trace

    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def start(
    name: str,
    attributes: Attributes,
    *,
    parent: str = "",
    link: object = "",
    kind: Kind = "INTERNAL",
    since_ns: int | None = None,
) -> RecordedSpan | None:
    """Start a span. Return None if it is not recorded.

    Args:
        name: the span's name.
        attributes: the span's initial attributes.
        parent: the `traceparent` header of a span whose trace the new span joins. If the current
            span is already in that trace, or `parent` is empty, the new span is a child of the
            current span. Otherwise it is a child of `parent`, with a link to any current span.
            If `parent` is malformed, no span is started.
        link: the traceparent of a span to link to. It is ignored if it is malformed.
        kind: the name of a `SpanKind`.
        since_ns: the start time in nanoseconds since the epoch, if it is in the past.
    """
    if not is_enabled():
        return None
    from opentelemetry import trace

    links = [trace.Link(linked)] if (linked := _parse_traceparent(link)) is not None else []
    context = None
    if parent:
        if (span_context := _parse_traceparent(parent)) is None:
            return None
        current = trace.get_current_span().get_span_context()
        if current.trace_id != span_context.trace_id:
            context = trace.set_span_in_context(trace.NonRecordingSpan(span_context))
            links += [trace.Link(current)] if current.is_valid else []
    span = _tracer().start_span(
        name,
        context,
        kind=trace.SpanKind[kind],
        attributes=_redacted(attributes),
        links=links,
        start_time=since_ns,
    )
    return RecordedSpan(span) if span.is_recording() else None


def use_span(span: RecordedSpan | None) -> AbstractContextManager[object]:
    """Make `span` the current span during the block, and record any exception on it."""
    return nullcontext() if span is None else _use_span(span)


@contextmanager
def _use_span(span: RecordedSpan) -> Iterator[None]:
    from opentelemetry import trace

    with trace.use_span(span._span, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except Exception as error:
            safe = _Redaction.exception(error)
            span._span.record_exception(safe)
            description = f"{type(safe).__name__}: {safe}"
            span._span.set_status(trace.Status(trace.StatusCode.ERROR, description))
            raise


@contextmanager
def use_and_end(span: RecordedSpan | None) -> Iterator[RecordedSpan | None]:
    """Make `span` current during the block, record any exception on it, and then end it."""
    try:
        with use_span(span):
            yield span
    finally:
        if span is not None:
            span.end()


def use_remote_parent(traceparent: str) -> AbstractContextManager[object]:
    """Make the span that `traceparent` identifies the parent of spans started in the block.

    That span may belong to another process, or may have ended. Does nothing if tracing is off, or
    if `traceparent` is empty or malformed.
    """
    if (
        not traceparent
        or not is_enabled()
        or (span_context := _parse_traceparent(traceparent)) is None
    ):
        return nullcontext()
    from opentelemetry import trace

    return trace.use_span(trace.NonRecordingSpan(span_context))


def traceparent() -> str:
    """Return the traceparent of the current span, or "" if none is being recorded."""
    if not is_enabled():
        return ""
    from opentelemetry import trace

    current = trace.get_current_span()
    return RecordedSpan(current).traceparent if current.is_recording() else ""


@cache
def _tracer() -> trace.Tracer:
    from opentelemetry import trace

    return trace.get_tracer("coordination")


def _parse_traceparent(traceparent: object) -> trace.SpanContext | None:
    """Parse a traceparent. Return None if it is malformed."""
    if not traceparent or not isinstance(traceparent, str):
        return None
    from opentelemetry import trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    extracted = TraceContextTextMapPropagator().extract({HEADER: traceparent})
    span_context = trace.get_current_span(extracted).get_span_context()
    return span_context if span_context.is_valid else None
