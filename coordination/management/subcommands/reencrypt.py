"""Rewrite stored values with the first encryption key, and report which keys are still needed."""

import threading
from argparse import ArgumentParser
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import django.db
from django.core.management.base import CommandError

from coordination import conf
from coordination.caches import reencryption as caches
from coordination.celery_outbox import reencryption as celery_outbox
from coordination.connections.django_db.database import UNREACHABLE, StatementError
from coordination.django_tasks import reencryption as task_results
from coordination.exceptions import CoordinationError
from coordination.fencing import reencryption as fencing
from coordination.locks.continuations import reencryption as continuations
from coordination.management import shared_reencryption
from coordination.management.output import write_lines
from coordination.queues import history_reencryption
from coordination.queues import reencryption as queues
from coordination.runtime import clock
from coordination.runtime.shutdown import stop_on_signal
from coordination.security.reencryption import ValueLocation
from coordination.security.scan_progress import ScanProgress, ScanTotals
from coordination.transactions import reencryption as transactions
from coordination.versions import reencryption as versions

# Transactions come before queues, because their messages flow there. Copies come after originals.
PRIMITIVES = {
    "transactions": transactions.locations,
    "continuations": continuations.locations,
    "queues": queues.locations,
    "task results": task_results.locations,
    "Celery tasks": celery_outbox.locations,
    "optimistic values": versions.locations,
    "fenced values": fencing.locations,
    "caches": caches.locations,
    "reasons of transactions": transactions.reason_locations,
    "errors of continuations": continuations.reason_locations,
    "queue history": history_reencryption.locations,
    "failures and the feed": shared_reencryption.locations,
}
NOT_COVERED = """
Not scanned: backups, log files, Celery's broker and result backend, open database transactions,
notifications of outcomes that wait in Redis, and stores that these settings do not name.
Never encrypted: names, keys, counters, registers, lock metadata, operators' reasons, the audit log.
"""
EXIT_VALUES_REMAIN, EXIT_INCOMPLETE = 1, 2
PROGRESS_EVERY_S = 2.0


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "--dry-run", action="store_true", help="Count the values of each key, and change nothing."
    )
    parser.add_argument(
        "--checkpoint",
        type=Path,
        metavar="FILE",
        help="Save the progress in this file, and resume from it if it exists. A complete run "
        "deletes the file.",
    )


def handle(options: Mapping[str, Any]) -> int:
    """Re-encrypt stored values with the first key in KEYS, or decrypt them if ENCRYPT is false.

    Return 0 if every value is now in that form, 1 if some are not or could not be read or
    inspected, and 2 if a store was unreachable or the run was interrupted.
    """
    settings, checkpoint = conf.current().encryption, options["checkpoint"]
    if not settings.keys and not options["dry_run"]:
        raise CommandError(
            "COORDINATION['ENCRYPTION']['KEYS'] is not set, so no value can be rewritten. Set it, "
            "or pass --dry-run to count the stored values.",
            returncode=EXIT_INCOMPLETE,
        )
    progress = ScanProgress(key_id=settings.current_key, dry_run=options["dry_run"])
    if checkpoint is not None:
        _open_checkpoint(progress, checkpoint)
    with stop_on_signal() as stop:
        run = ReencryptionRun(progress, checkpoint, stop)
        run.scan_all()
        if run.complete and progress.total().rewritten:
            # A value can move behind the cursor, as a message does from the outbox to its queue.
            write_lines(
                f"Rewrote {progress.total().rewritten} values. Checking that none was missed."
            )
            progress.verifying, progress.locations = True, {}
            run.scan_all()
    if run.complete and checkpoint is not None:
        checkpoint.unlink(missing_ok=True)
    return _report(run)


def _open_checkpoint(progress: ScanProgress, path: Path) -> None:
    try:
        if path.exists():
            progress.resume(path)
            write_lines(f"Resuming from {path}.")
        progress.save(path)
    except OSError as error:
        raise CommandError(
            f"--checkpoint must name a writable file: {error}", returncode=EXIT_INCOMPLETE
        ) from error


@dataclass(slots=True)
class ReencryptionRun:
    """One run of `concord reencrypt` over every location that may hold encrypted values.

    A location is, for example, the queues of one store. If one is unreachable, the run continues
    with the others.
    """

    progress: ScanProgress
    checkpoint: Path | None
    stop: threading.Event
    unreachable: list[str] = field(default_factory=list)

    @property
    def complete(self) -> bool:
        """Whether `scan_all` finished without an interruption or an unreachable store."""
        return not self.unreachable and not self.stop.is_set()

    def scan_all(self) -> None:
        """Count or re-encrypt the values in each table or store that is not fully scanned yet."""
        for primitive, locations in PRIMITIVES.items():
            with self._reporting_failure(primitive):
                for location in () if self.stop.is_set() else locations():
                    with self._reporting_failure(location.name):
                        self._scan(location)

    def _scan(self, location: ValueLocation) -> None:
        totals = self.progress.locations.setdefault(location.name, ScanTotals())
        rewrite = not (self.progress.dry_run or self.progress.verifying)
        print_at = clock.monotonic() + PROGRESS_EVERY_S
        while not totals.done and not self.stop.is_set():
            totals.add(location.scan(totals.cursor, rewrite))
            if self.checkpoint is not None:
                self.progress.save(self.checkpoint)
            if totals.done or clock.monotonic() >= print_at:
                write_lines(f"{location.name}: {_counts(totals)}{'' if totals.done else ' so far'}")
                print_at = clock.monotonic() + PROGRESS_EVERY_S

    @contextmanager
    def _reporting_failure(self, name: str) -> Iterator[None]:
        try:
            yield
        except (CoordinationError, StatementError, django.db.Error, *UNREACHABLE) as error:
            self.unreachable.append(name)
            write_lines(f"{name}: could not be scanned: {str(error).strip()}")


def _counts(totals: ScanTotals) -> str:
    counts = {
        "rewritten": totals.rewritten,
        "unreadable": totals.unreadable,
        "not inspected": totals.uninspected,
    }
    details = "".join(f", {count} {label}" for label, count in counts.items() if count)
    return f"{totals.by_key.total()} values{details}"


def _report(run: ReencryptionRun) -> int:
    """Print whether each encryption key is still needed, and return the exit status."""
    total, current = run.progress.total(), run.progress.key_id
    configured, doubt = conf.current().encryption.keys, _doubt(run, total)
    write_lines(NOT_COVERED)
    for key_id in [*configured, *sorted(filter(None, total.by_key.keys() - configured.keys()))]:
        count = total.by_key[key_id]
        if key_id == current:
            verdict = f"encrypts new values and {count} stored values"
        elif key_id not in configured:
            verdict = f"is needed by {count} values, but is missing from KEYS"
        elif count:
            verdict = f"is still needed by {count} values"
        else:
            verdict = f"may still be needed, because {doubt}" if doubt else "is no longer needed"
        write_lines(f"Key {key_id!r} {verdict}.")
    if places := [name for name, each in run.progress.locations.items() if each.reasons]:
        write_lines(
            f"{total.reasons} reasons of aborts and retries, such as those passed to vote_no(), "
            f"cannot be encrypted. They stay until they are pruned, in: {'; '.join(places)}."
        )
    if total.by_key[None] or not (places or doubt):
        write_lines(f"{total.by_key[None]} values are in clear text.")
    else:
        write_lines(f"No {'other ' if places else ''}clear text was found.")
    if doubt:
        write_lines(f"The result is incomplete, because {doubt}.")
    if not run.complete:
        return EXIT_INCOMPLETE
    return EXIT_VALUES_REMAIN if doubt or total.by_key.keys() - {current} else 0


def _doubt(run: ReencryptionRun, total: ScanTotals) -> str:
    """Return why the scan may have missed values, or "" if it read them all.

    A missed value could still need an encryption key that appears to be unused.
    """
    if run.stop.is_set():
        return "the run was interrupted"
    if run.unreachable:
        return f"{', '.join(run.unreachable)} could not be scanned"
    if total.uninspected:
        return f"{total.uninspected} values could not be inspected"
    return f"{total.unreadable} values could not be decrypted" if total.unreadable else ""
