"""Benchmarks on PostgreSQL alone: empty jobs, requests and slow jobs, and a distant server."""

from bench.postgresql.runner import (
    measure,
    measure_fan_out,
    measure_network,
    measure_requests,
    measure_shapes,
)

__all__ = ["measure", "measure_fan_out", "measure_network", "measure_requests", "measure_shapes"]
