"""Benchmarks of Django's tasks and of atomic consumers, beside other job queues on PostgreSQL."""

from bench.tasks.runner import measure

__all__ = ["measure"]
