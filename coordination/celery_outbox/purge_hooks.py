"""Notices `celery purge` and `app.control.purge()`.

Every `celery` command imports this module as a plugin, because `celery purge` does not set Django
up. So it imports the rest only after a purge.
"""

import logging
import os
from collections.abc import Collection, Mapping
from typing import Any

from coordination.connections.celery import patches as celery_patches
from coordination.runtime import clock

logger = logging.getLogger(__name__)


def __getattr__(name: str) -> Any:
    """Return Celery's own command for the entry point `command`, and watch it."""
    if name != "command":
        raise AttributeError(name)
    return celery_patches.after_purge_command(note_purge)


def note_purge(app: Any, queues: Collection[str], connection: Any = None) -> None:
    """Record a purge that has just ended, if the project has CELERY_OUTBOX. Never raises."""
    purged_at = clock.monotonic()
    try:
        if _has_setting():
            _record(app, queues, connection, purged_at)
    except Exception as error:  # noqa: BLE001 - the purge itself has succeeded
        logger.warning(
            "CELERY_OUTBOX: the purge could not be recorded, so its tasks will be held until an "
            "operator discards them: %s",
            error,
        )


def _has_setting() -> bool:
    from django.conf import settings

    if not settings.configured and not os.environ.get("DJANGO_SETTINGS_MODULE"):
        return False
    raw = getattr(settings, "COORDINATION", None)
    return isinstance(raw, Mapping) and bool(raw.get("CELERY_OUTBOX"))


def _record(app: Any, queues: Collection[str], connection: Any, purged_at: float) -> None:
    import django
    from django.apps import apps

    if not apps.ready and not apps.loading:
        django.setup()
    from coordination.celery_outbox import address_reports, purges
    from coordination.connections.celery import addresses as celery_addresses
    from coordination.connections.celery import messages as celery_messages

    is_own = celery_messages.leads_to_broker(connection, app)
    address = celery_addresses.of_app(app) if is_own else celery_addresses.of_connection(connection)
    purges.record(queues, broker=address, purged_at=purged_at)
    if is_own:
        address_reports.send(app, address)
