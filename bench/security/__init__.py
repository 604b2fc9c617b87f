"""Benchmarks of the cost of encryption and of signed tasks."""

from bench.security.runner import measure

__all__ = ["measure"]
