"""Participants for the tracing tests, and span export for the worker that includes this module."""

import os
from pathlib import Path

from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

from coordination import participant
from coordination.transactions.participants.context import Context
from tests.support.transactions import ledger

SPANS = "TEST_SPANS"
"""The environment variable that names the file to which a worker writes spans as JSON lines."""


def as_line(span: ReadableSpan) -> str:
    return f"{span.to_json(indent=None)}\n"


if SPANS in os.environ:
    exporter = ConsoleSpanExporter(out=Path(os.environ[SPANS]).open("a"), formatter=as_line)  # noqa: SIM115
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)


@participant("bank.traced.add", using="bank_a")
def add(ctx: Context, cents: int) -> None:
    with trace.get_tracer("participant").start_as_current_span("body"):
        ledger.add(ctx, using="bank_a", cents=cents)


@participant("bank.traced.too", using="bank_b")
def add_too(ctx: Context, cents: int) -> None:
    ledger.add(ctx, using="bank_b", cents=cents)
