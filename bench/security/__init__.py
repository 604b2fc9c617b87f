"""Benchmarks of the cost of encryption."""

from bench.security.runner import measure

__all__ = ["measure"]
