"""Benchmarks of one distributed transaction, beside other implementations."""

from bench.transactions.runner import measure, measure_blocks

__all__ = ["measure", "measure_blocks"]
