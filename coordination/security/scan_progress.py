"""The progress of `concord reencrypt`, which can be saved to a checkpoint file."""

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from coordination.exceptions import InvalidArgument
from coordination.security.reencryption import ScannedBatch


@dataclass(slots=True, kw_only=True)
class ScanTotals:
    """The running counts of `concord reencrypt` for one location, such as a table or a queue.

    `cursor` is where the scan of that location continues.
    """

    cursor: str | None = None
    done: bool = False
    rewritten: int = 0
    unreadable: int = 0
    uninspected: int = 0
    reasons: int = 0
    by_key: Counter[str | None] = field(default_factory=Counter)

    def add(self, batch: ScannedBatch | ScanTotals) -> None:
        """Add the counts of `batch` to these totals, and save its cursor for the next batch."""
        self.cursor, self.done = batch.cursor, batch.cursor is None
        self.rewritten += batch.rewritten
        self.unreadable += batch.unreadable
        self.uninspected += batch.uninspected
        self.reasons += batch.reasons
        self.by_key += batch.by_key


@dataclass(slots=True, kw_only=True)
class ScanProgress:
    """The progress of one run of `concord reencrypt`.

    A later run can resume from it if it has the same encryption key and --dry-run option.
    """

    key_id: str | None
    """The key that all values should have, or None for clear text."""
    dry_run: bool
    verifying: bool = False
    """Whether all values were rewritten, and the run now checks that it missed none."""
    locations: dict[str, ScanTotals] = field(default_factory=dict)

    def total(self) -> ScanTotals:
        """Return the counts summed over all scanned locations, such as tables and queues."""
        total = ScanTotals()
        for totals in self.locations.values():
            total.add(totals)
        return total

    def save(self, path: Path) -> None:
        """Write this progress to the checkpoint file `path`, replacing the file atomically."""
        locations = {
            name: [
                totals.cursor,
                totals.done,
                totals.rewritten,
                totals.unreadable,
                totals.uninspected,
                list(totals.by_key.items()),
                totals.reasons,
            ]
            for name, totals in self.locations.items()
        }
        temporary = path.with_name(f"{path.name}.tmp")
        temporary.write_text(json.dumps([self.key_id, self.dry_run, self.verifying, locations]))
        temporary.replace(path)

    def resume(self, path: Path) -> None:
        """Load the progress of an earlier `concord reencrypt` from the checkpoint file `path`.

        Raises InvalidArgument if the file is not a checkpoint, or if it was saved with a different
        encryption key or --dry-run option.
        """
        try:
            key_id, dry_run, self.verifying, locations = json.loads(path.read_text())
            for name, saved in locations.items():
                cursor, done, rewritten, unreadable, uninspected, keys, *reasons = saved
                self.locations[name] = ScanTotals(
                    cursor=cursor,
                    done=done,
                    rewritten=int(rewritten),
                    unreadable=int(unreadable),
                    uninspected=int(uninspected),
                    reasons=sum(reasons),  # missing in the file of an earlier release
                    by_key=Counter(dict(keys)),
                )
        except (AttributeError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"{path} is not a checkpoint of `concord reencrypt`. Pass another path."
            ) from error
        if (key_id, dry_run) != (self.key_id, self.dry_run):
            raise InvalidArgument(
                f"The checkpoint {path} cannot be resumed, because it was saved with different "
                "settings (the --dry-run option, ENCRYPTION['ENCRYPT'], or the first key in "
                "ENCRYPTION['KEYS']). Delete it to start again."
            )
