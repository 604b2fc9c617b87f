"""Benchmarks of how much installing Concord slows down a project's own tests."""

from bench.project_tests.runner import measure

__all__ = ["measure"]
