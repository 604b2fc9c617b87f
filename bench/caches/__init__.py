"""Benchmarks of cache reads, writes, invalidation and flushing, beside other caches."""

from bench.caches.runner import measure

__all__ = ["measure"]
