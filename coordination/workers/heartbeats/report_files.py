"""Holds the consumers' reports in a project on SQLite alone, which has no heartbeats.

Each is a file beside the store's lock file, because the database may be the cause of a stall.
"""

import json
import logging
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict
from hashlib import sha256
from pathlib import Path

from django.db import connections

from coordination import conf, registry
from coordination.exceptions import NotSupportedByStore
from coordination.kernel.settings.values import DATABASE
from coordination.queues.core.attempt_history import AttemptHistory
from coordination.queues.core.stall_rules import QueueStall
from coordination.runtime import clock
from coordination.workers.heartbeats.stores.protocol import RETENTION_S
from coordination.workers.heartbeats.types import SILENT_MS

logger = logging.getLogger(__name__)


def save_stall(stall: QueueStall) -> None:
    """Write or renew this process's report. Logs errors without raising."""
    if (path := _stall_path(stall.queue)) is not None:
        _write(path, asdict(stall))


def remove_stall(queue: str) -> None:
    """Withdraw this process's report on the queue with this key."""
    path = _stall_path(queue)
    if path is not None:
        with suppress(OSError):
            path.unlink()
            path.parent.rmdir()


def read_stalls() -> Iterator[QueueStall]:
    """Yield the reports of the processes that are still running."""
    for path in _files("*.json"):
        with suppress(OSError, ValueError):  # withdrawn meanwhile, or damaged
            if _age_ms(path) <= SILENT_MS:
                yield QueueStall.from_json(json.loads(path.read_text()))


def save_attempts(histories: Sequence[AttemptHistory], topic: str = "attempts") -> None:
    """Replace this process's histories, and delete expired ones. Logs errors without raising."""
    folder = _folder()
    if folder is None or not histories:
        return
    _write(folder / f"{os.getpid()}-{topic}.attempts", [asdict(history) for history in histories])
    for path in folder.glob("*.attempts"):
        with suppress(OSError):
            if _age_ms(path) > RETENTION_S * 1000:
                path.unlink()


def read_attempts() -> Iterator[AttemptHistory]:
    """Yield the histories of running and ended processes, in which the present is time 0."""
    for path in _files("*.attempts"):
        with suppress(OSError, ValueError):  # expired meanwhile, or damaged
            for data in json.loads(path.read_text()):
                yield AttemptHistory.from_json(data).shifted(-_age_ms(path))


def _files(pattern: str) -> list[Path]:
    folder = _folder()
    return [] if folder is None else list(folder.glob(pattern))


def _write(path: Path, report: object) -> None:
    draft = path.with_suffix(".draft")
    try:
        path.parent.mkdir(exist_ok=True)
        draft.write_text(json.dumps(report))
        draft.replace(path)
    except OSError as error:
        logger.debug("Could not write the report %s: %s", path, error)


def _age_ms(path: Path) -> int:
    return clock.time_ms() - round(path.stat().st_mtime * 1000)


def _stall_path(queue: str) -> Path | None:
    folder = _folder()
    digest = sha256(queue.encode()).hexdigest()[:16]
    return None if folder is None else folder / f"{os.getpid()}-{digest}.json"


def _folder() -> Path | None:
    for store in conf.current().stores.values():
        if store.backend == DATABASE and connections[store.using].vendor == "sqlite":
            with suppress(NotSupportedByStore):  # the database is in memory
                return Path(f"{registry.sidecar_path(store)}-stalls")
    return None
