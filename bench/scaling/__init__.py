"""Benchmarks of how the throughput of transactions grows with the number of Celery workers."""

from bench.scaling.runner import measure

__all__ = ["measure"]
