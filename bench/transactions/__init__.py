"""Benchmarks of one distributed transaction, beside other implementations."""

from bench.transactions.runner import measure

__all__ = ["measure"]
