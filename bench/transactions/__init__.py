"""Benchmarks of one distributed transaction, beside other implementations."""

from bench.transactions.block_runner import measure_blocks
from bench.transactions.runner import measure, measure_ratios

__all__ = ["measure", "measure_blocks", "measure_ratios"]
