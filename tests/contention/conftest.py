"""Registers the shared fixtures that the tests in this folder use."""

from tests.support.counters.counter_stores import sqlite_counters
from tests.support.django_tasks.task_queues import backend
from tests.support.guarded.installing import app

__all__ = ["app", "backend", "sqlite_counters"]
