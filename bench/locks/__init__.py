"""Benchmarks of uncontended and contended locks, beside other implementations."""

from bench.locks.runner import measure

__all__ = ["measure"]
