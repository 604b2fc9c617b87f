"""Benchmarks of uncontended and contended counters, beside other implementations."""

from bench.counters.runner import measure

__all__ = ["measure"]
