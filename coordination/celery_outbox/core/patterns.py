"""Decides which tasks the patterns of CELERY_OUTBOX cover."""

from fnmatch import fnmatchcase
from functools import lru_cache


@lru_cache(maxsize=4_096)
def covers(patterns: tuple[str, ...], name: str) -> bool:
    """Return whether a pattern includes the task, and none with `!` excludes it.

    Celery's own tasks, such as `celery.chord_unlock`, carry the project's, so they are included.
    """
    excluded = [pattern[1:] for pattern in patterns if pattern.startswith("!")]
    included = [pattern for pattern in patterns if not pattern.startswith("!")] or ["*"]
    if not patterns or any(fnmatchcase(name, pattern) for pattern in excluded):
        return False
    return any(fnmatchcase(name, pattern) for pattern in (*included, "celery.*"))
