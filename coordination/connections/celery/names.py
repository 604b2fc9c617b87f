"""The names of Celery for the engines that load on first use, which may be in any thread.

Two threads cannot import Celery together: it replaces its own module meanwhile, and one of them
gets an ImportError. This module's import lock makes them take turns.
"""

from celery import Signature, Task, current_app, current_task
from celery.exceptions import Reject, Retry, SoftTimeLimitExceeded
from celery.local import Proxy

__all__ = [
    "Proxy",
    "Reject",
    "Retry",
    "Signature",
    "SoftTimeLimitExceeded",
    "Task",
    "current_app",
    "current_task",
]
