"""The options that a queue gets if its first user does not pass them."""

from typing import Any

from coordination import conf


def default_fields() -> dict[str, Any]:
    """Return the default `Declaration` fields from the settings."""
    settings = conf.current().queues
    return {"visibility_ms": settings.visibility_ms, "max_attempts": settings.max_attempts}
