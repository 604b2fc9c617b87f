"""Benchmarks of a site with a week of data, at two sizes."""

from bench.aged.runner import measure

__all__ = ["measure"]
