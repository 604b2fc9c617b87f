"""Capture the spans that the test's process exports."""

import json
from collections import OrderedDict
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import Tracer

from coordination.connections import tracing
from coordination.transactions import spans

Spans = list[dict[str, Any]]


class Traced:
    """The spans that this process has exported."""

    def __init__(self, provider: TracerProvider) -> None:
        self._exporter = InMemorySpanExporter()
        provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.tracer: Tracer = provider.get_tracer("web")

    @property
    def spans(self) -> Spans:
        return [json.loads(span.to_json()) for span in self._exporter.get_finished_spans()]


@pytest.fixture
def traced(monkeypatch: pytest.MonkeyPatch) -> Traced:
    """Provide a tracer for this test only; a global provider would leak into other tests."""
    provider = TracerProvider()
    monkeypatch.setattr(tracing, "is_enabled", lambda: True)
    monkeypatch.setattr(tracing, "_tracer", lambda: provider.get_tracer("coordination"))
    forget(monkeypatch)
    return Traced(provider)


def forget(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clear the traceparent cache, to act like another process."""
    monkeypatch.setattr(spans, "_traceparents", OrderedDict())


def named(spans: Spans, name: str) -> Spans:
    return [span for span in spans if span["name"] == name]


def one(spans: Spans, name: str) -> dict[str, Any]:
    (found,) = named(spans, name)
    return found


def trace_of(span: dict[str, Any]) -> str:
    found: str = span["context"]["trace_id"]
    return found
