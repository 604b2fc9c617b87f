"""Copies a `NumberedOutage` to a temporary file and to Redis, for processes that start later.

Either copy may fail: that costs a process that starts during an outage only the agreed number.
"""

import logging
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from coordination import conf, registry
from coordination.alerts.outages.numbers import NumberedOutage, first_number, project_uuid
from coordination.exceptions import CoordinationError

logger = logging.getLogger(__name__)

DAY_MS: Final = 86_400_000
REDIS_DEADLINE_MS: Final = 1_000
_FORMAT: Final = re.compile(rb"(\d{1,12}) (\d{1,13}) (\d{1,13})")


def save(outage: NumberedOutage) -> None:
    """Replace both copies."""
    text = f"{outage.number} {outage.seen_ms} {outage.started_ms}".encode()
    with _logging_errors(), tempfile.TemporaryDirectory() as folder:
        draft = Path(folder, "outage")
        draft.write_bytes(text)
        draft.replace(_path())
    with _logging_errors():
        _call_redis("SET", text, "PX", DAY_MS)


def load(now_ms: int) -> NumberedOutage:
    """Return the newest copy. If there is none from today or yesterday, guess the number."""
    texts = []
    with _logging_errors():
        if _path().lstat().st_uid == os.geteuid():  # any user can write to the folder
            texts.append(_path().read_bytes())
    with _logging_errors():
        texts.append(_call_redis("GET") or b"")
    found = [
        NumberedOutage(*map(int, match.groups()))
        for match in map(_FORMAT.fullmatch, texts)
        if match
    ]
    yesterday_ms = now_ms - DAY_MS
    return max(
        (e for e in found if e.number >= first_number(yesterday_ms) or e.seen_ms > yesterday_ms),
        default=NumberedOutage(first_number(now_ms)),
    )


def _path() -> Path:
    return Path(tempfile.gettempdir(), f"concord-outage-{project_uuid(f'user {os.geteuid()}')}")


def _call_redis(command: str, *arguments: Any) -> Any:
    if (alias := conf.current().transactions.mailbox) is None:
        return None
    key = f"concord:outage:{project_uuid('key')}"
    return registry.redis_store(alias).call(command, key, *arguments, deadline_ms=REDIS_DEADLINE_MS)


@contextmanager
def _logging_errors() -> Iterator[None]:
    try:
        yield
    except (OSError, CoordinationError) as error:
        logger.debug("A copy of the outage number is unavailable: %s", error)
