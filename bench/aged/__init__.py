"""Benchmarks of a site with a week of data, at two sizes."""

from bench.aged.runner import measure, measure_celery

__all__ = ["measure", "measure_celery"]
