"""Validates the topic names, such as `locks`, with which a browser subscribes to live updates."""

from __future__ import annotations

import re
from typing import Final, TypeGuard

from coordination.kernel.text_sanitizer import unstorable_reason

_TOPIC: Final = re.compile(
    r"overview|transactions|locks|counters|queues|caches|waits|workers|transaction:[a-z0-9_-]{1,64}"
    r"|cache:\S{1,100}|(?:counter|queue):\S{1,100} .{1,204}|lock:\S{1,100} [a-z]{1,20} .{1,200}"
    r"|celery-tasks"
    r"|task-results|task:.{1,255}|schedule|work|history:\S{1,27} [a-z]{1,12}(?: .{1,305})?"
    r"|task-group:.{1,255} \S{1,32}"
)
_CELERY_TASK: Final = re.compile(r"celery-task:.{1,255}", re.DOTALL)
"""Celery accepts any text as a task's id."""


def is_topic_name(name: object) -> TypeGuard[str]:
    """Return whether a value from a client is a well-formed topic name."""
    if not isinstance(name, str):
        return False
    if _CELERY_TASK.fullmatch(name):
        return unstorable_reason(name) is None
    return name.isprintable() and _TOPIC.fullmatch(name) is not None
