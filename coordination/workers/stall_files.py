"""Holds the reports of stalled queues in a project on SQLite alone, which has no heartbeats.

Each is a file beside the store's lock file, because the database may be the cause of the stall.
"""

import json
import logging
import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path

from django.db import connections

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import DATABASE
from coordination.queues.core.stall_rules import QueueStall
from coordination.runtime import clock
from coordination.workers.types import SILENT_MS

logger = logging.getLogger(__name__)


def save(stall: QueueStall) -> None:
    """Write or renew this process's report. Logs errors without raising."""
    path = _path(stall.queue)
    if path is None:
        return
    draft = path.with_suffix(".draft")
    try:
        path.parent.mkdir(exist_ok=True)
        draft.write_text(json.dumps(asdict(stall)))
        draft.replace(path)
    except OSError as error:
        logger.debug("Could not report the stall of %s: %s", stall.queue, error)


def remove(queue: str) -> None:
    """Withdraw this process's report on the queue with this key."""
    path = _path(queue)
    if path is not None:
        with suppress(OSError):
            path.unlink()
            path.parent.rmdir()


def read() -> Iterator[QueueStall]:
    """Yield the reports of the processes that are still running."""
    folder = _folder()
    if folder is None:
        return
    for path in folder.glob("*.json"):
        with suppress(OSError, ValueError):  # withdrawn meanwhile, or damaged
            if clock.time_ms() - path.stat().st_mtime * 1000 <= SILENT_MS:
                yield QueueStall.from_json(json.loads(path.read_text()))


def _path(queue: str) -> Path | None:
    folder = _folder()
    digest = sha256(queue.encode()).hexdigest()[:16]
    return None if folder is None else folder / f"{os.getpid()}-{digest}.json"


def _folder() -> Path | None:
    for store in conf.current().stores.values():
        if store.backend == DATABASE and connections[store.using].vendor == "sqlite":
            with suppress(NotSupportedByStore):  # the database is in memory
                return Path(f"{registry.sidecar_path(store)}-stalls")
    return None
