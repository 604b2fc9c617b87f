"""Benchmarks of queue throughput and latency, beside other implementations."""

from bench.queues.runner import measure, measure_ratios

__all__ = ["measure", "measure_ratios"]
