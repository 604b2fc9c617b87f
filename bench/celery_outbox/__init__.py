"""Benchmarks of CELERY_OUTBOX and `@once`, beside plain Celery."""

from bench.celery_outbox.runner import measure

__all__ = ["measure"]
