"""Reads what the outbox needs from Celery's requests and tasks."""

from collections.abc import Mapping
from typing import Any, Final

from django.db import connections

from coordination import conf
from coordination.celery_outbox.core import row_header
from coordination.celery_outbox.core.row_header import RowHeader

WORKER_KEY: Final = "concord_worker"
"""The entry with which a worker's main process adds its name to a request."""


def row_of(headers: Mapping[str, Any]) -> RowHeader | None:
    """Return the row that a message names, unless that is another project's."""
    row = row_header.decode(headers)
    if row is None or row.node != conf.current().node or row.using not in connections.settings:
        return None
    return row


def is_redelivered(request: Mapping[str, Any]) -> bool:
    """Return whether the broker has delivered this very copy before."""
    return bool((request.get("delivery_info") or {}).get("redelivered") or "x-death" in request)
