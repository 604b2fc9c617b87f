"""Separates cases that this machine cannot run from cases that are broken.

Failures arrive as text, because they come from agents, forked processes and peers' own commands.
"""

import re

NOT_AVAILABLE = "is not available on this machine"
"""Ends the failure of a case whose optional server or browser is missing."""
PEER_MODULES = frozenset(
    {
        "aio_pika",
        "asyncpg",
        "cacheops",
        "cashews",
        "dbos",
        "django_tasks_db",
        "dramatiq",
        "pglock",
        "pgqueuer",
        "pika",
        "pottery",
        "procrastinate",
        "redis_lock",
        "sherlock",
        "tooz",
        "uvloop",
    }
)
"""The packages of `requirements/bench.txt` that cases import."""

_MISSING_MODULE = re.compile(r"No module named '?([\w.]+)'?$")


def is_missing_software(failure: str) -> bool:
    """Return whether a case failed only because a peer, a server or a browser is not installed."""
    if match := _MISSING_MODULE.search(failure):
        return match[1] in PEER_MODULES
    return failure.endswith(NOT_AVAILABLE)
