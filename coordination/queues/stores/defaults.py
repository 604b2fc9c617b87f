"""The default options of a queue. They apply to any option that is omitted when it is created."""

from typing import Any

from coordination import conf


def default_fields() -> dict[str, Any]:
    """Return a queue's default visibility timeout and maximum attempts, from the settings.

    The keys are field names of `Declaration`.
    """
    settings = conf.current().queues
    return {"visibility_ms": settings.visibility_ms, "max_attempts": settings.max_attempts}
