"""Benchmarks of queue throughput and latency, beside other implementations."""

from bench.queues.runner import measure

__all__ = ["measure"]
