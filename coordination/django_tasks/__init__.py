"""A backend for Django's tasks framework that sends each task as a message of a Concord queue.

The backend is loaded on first use, because Django 5.2 may have no tasks framework installed.
"""

from typing import TYPE_CHECKING

from coordination.kernel.exports import lazy_exports

if TYPE_CHECKING:
    from coordination.django_tasks.backend import QueueBackend

__all__ = ["QueueBackend"]

_MODULES = {
    "QueueBackend": "backend",
}
__getattr__ = lazy_exports(__name__, _MODULES)
