"""The history of a test: what Concord told each client, as one file of JSON lines per client."""

import json
import time
from dataclasses import asdict, dataclass
from enum import StrEnum
from pathlib import Path

CLIENTS = (1, 2, 3)
QUEUE = "letters"
SHARED_ROW = 0
"""The fenced row for which all clients contend. Each client also holds the row of its number."""
STOP_FILE = "stop"
"""Once this file exists, the clients only consume."""


class Kind(StrEnum):
    """What a client was told."""

    GRANTED = "granted"
    WRITTEN = "written"
    REJECTED = "rejected"
    CONFIRMED = "confirmed"
    DELIVERED = "delivered"
    COMMITTED = "committed"
    ABORTED = "aborted"
    UNANSWERED = "unanswered"
    """A transfer ended with an error other than an abort."""
    UNAVAILABLE = "unavailable"
    """An error that an outage may cause."""
    CRASHED = "crashed"
    """Any other error."""
    STOPPED = "stopped"


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One call. Its times are those of the monotonic clock, which all processes share."""

    kind: str
    client: int
    started: float
    ended: float
    key: int | str = ""
    """The row, the message, the transaction's gid or the error."""
    token: int = 0
    value: int = 0
    """The value that a fenced write stored: one more than the value that it read."""


class History:
    """Appends entries to the clients' files in a folder, and reads them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def append(self, entry: Entry) -> None:
        """Append an entry. Any thread may call this, because the line is one write."""
        with (self.folder / f"client-{entry.client}.jsonl").open("a") as file:
            file.write(json.dumps(asdict(entry)) + "\n")

    def read(self, kind: Kind | None = None, *, since: float = 0) -> list[Entry]:
        """Return the calls of one kind, or of all kinds, that started after `since`."""
        # The last piece of a file is empty, or is a line that is still being written.
        lines = [
            line
            for path in self.folder.glob("client-*.jsonl")
            for line in path.read_text().split("\n")[:-1]
            if kind is None or f'"{kind}"' in line
        ]
        entries = (Entry(**json.loads(line)) for line in lines)
        return [each for each in entries if each.started > since and kind in (None, each.kind)]


def now() -> float:
    """Return the time on the history's clock."""
    return time.monotonic()
