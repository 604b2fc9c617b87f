"""The result tables of the queue benchmarks."""

from typing import ClassVar

from bench.harness.column_table import ColumnTable


class Throughput(ColumnTable):
    """Results at full speed, per message."""

    columns: ClassVar = {
        "speed": ("x base", ".3f"),
        "low": ("q1", ".3f"),
        "high": ("q3", ".3f"),
        "us": ("us/msg", ",.0f"),
        "per_second": ("msg/s", ",.0f"),
        "cpu_us": ("CPU us", ",.0f"),
        "operations": ("messages", ",d"),
        "violations": ("violated", "d"),
    }


class Latency(ColumnTable):
    """Results at one message every 10 ms."""

    columns: ClassVar = {
        "p50_ms": ("p50 ms", ",.2f"),
        "p99_ms": ("p99 ms", ",.2f"),
        "max_ms": ("max ms", ",.1f"),
        "cpu_us": ("CPU us", ",.0f"),
        "operations": ("messages", ",d"),
        "violations": ("violated", "d"),
    }
