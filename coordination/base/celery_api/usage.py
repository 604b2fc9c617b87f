"""Finds out whether the project uses Celery, without importing it."""

import os
import sys
from importlib.util import find_spec

from django.conf import settings


def is_celery_in_use() -> bool:
    """Return whether this process has imported Celery, or has any configuration for it."""
    if "celery" in sys.modules:
        return True
    has_setting = any(name.startswith("CELERY_") for name in (*dir(settings), *os.environ))
    return has_setting or find_spec("celeryconfig") is not None
