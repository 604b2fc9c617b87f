"""Lists the places in which health looks for values under a missing encryption key."""

import logging
from collections.abc import Iterator

from django.utils.module_loading import import_string

from coordination.security.reencryption import ValueLocation

logger = logging.getLogger(__name__)

# By name, so that a package that cannot be imported does not hide the others.
PACKAGES: tuple[str, ...] = (
    "coordination.transactions",
    "coordination.locks.continuations",
    "coordination.queues",
    "coordination.django_tasks",
    "coordination.celery_outbox",
    "coordination.versions",
    "coordination.fencing",
    "coordination.caches",
)


def list_locations() -> Iterator[ValueLocation]:
    """Yield the locations of each package's values. This loads every store."""
    for package in PACKAGES:
        try:
            yield from import_string(f"{package}.reencryption.locations")()
        except Exception:  # the system checks report a store or cache that cannot be loaded
            logger.debug("Could not list the values of %s.", package, exc_info=True)
