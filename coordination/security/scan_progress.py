"""The progress of `concord reencrypt`, which can be saved to a checkpoint file."""

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from coordination.exceptions import InvalidArgument
from coordination.security.reencryption import ScannedBatch


@dataclass(slots=True, kw_only=True)
class ScanTotals:
    """The counts of the batches visited so far, and where the scan of a location continues."""

    cursor: str | None = None
    done: bool = False
    rewritten: int = 0
    unreadable: int = 0
    uninspected: int = 0
    by_key: Counter[str | None] = field(default_factory=Counter)

    def add(self, batch: "ScannedBatch | ScanTotals") -> None:
        """Add the counts of `batch`, and continue at its cursor."""
        self.cursor, self.done = batch.cursor, batch.cursor is None
        self.rewritten += batch.rewritten
        self.unreadable += batch.unreadable
        self.uninspected += batch.uninspected
        self.by_key += batch.by_key


@dataclass(slots=True, kw_only=True)
class ScanProgress:
    """The state of one run, which a later run with the same key and mode can resume."""

    key_id: str | None
    """The key that all values should have, or None for clear text."""
    dry_run: bool
    verifying: bool = False
    """Whether all values were rewritten, and the run now checks that it missed none."""
    locations: dict[str, ScanTotals] = field(default_factory=dict)

    def total(self) -> ScanTotals:
        """Return the sum of all locations."""
        total = ScanTotals()
        for totals in self.locations.values():
            total.add(totals)
        return total

    def save(self, path: Path) -> None:
        """Replace the checkpoint file atomically."""
        locations = {
            name: [
                *(totals.cursor, totals.done, totals.rewritten, totals.unreadable),
                *(totals.uninspected, list(totals.by_key.items())),
            ]
            for name, totals in self.locations.items()
        }
        temporary = path.with_name(f"{path.name}.tmp")
        temporary.write_text(json.dumps([self.key_id, self.dry_run, self.verifying, locations]))
        temporary.replace(path)

    def resume(self, path: Path) -> None:
        """Load a checkpoint file. Raises InvalidArgument if it does not belong to such a run."""
        try:
            key_id, dry_run, self.verifying, locations = json.loads(path.read_text())
            for name, (cursor, done, rewritten, unreadable, uninspected, keys) in locations.items():
                self.locations[name] = ScanTotals(
                    cursor=cursor,
                    done=done,
                    rewritten=int(rewritten),
                    unreadable=int(unreadable),
                    uninspected=int(uninspected),
                    by_key=Counter(dict(keys)),
                )
        except (AttributeError, TypeError, ValueError) as error:
            raise InvalidArgument(
                f"{path} is not a checkpoint of `concord reencrypt`. Pass another path."
            ) from error
        if (key_id, dry_run) != (self.key_id, self.dry_run):
            raise InvalidArgument(
                f"The checkpoint {path} was saved with another first key, ENCRYPT setting or "
                "--dry-run option. Delete it to start again."
            )
