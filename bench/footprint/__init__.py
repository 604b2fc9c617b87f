"""Benchmarks of what Concord costs an idle project, and of the size of its history."""

from bench.footprint.runner import measure

__all__ = ["measure"]
