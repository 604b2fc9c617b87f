"""Benchmarks of uncontended and contended locks, beside other implementations."""

from bench.locks.ratios import measure_ratios
from bench.locks.runner import measure

__all__ = ["measure", "measure_ratios"]
