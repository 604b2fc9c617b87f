"""Rewrite stored values with the first encryption key, and report which keys are still needed."""

import threading
from argparse import ArgumentParser
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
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
from coordination.management.output import add_json_argument, write_progress, write_report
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
KEY_VERDICTS = {
    "current": "encrypts new values and {count} stored values",
    "missing": "is needed by {count} values, but is missing from KEYS",
    "needed": "is still needed by {count} values",
    "unknown": "may still be needed, because {doubt}",
    "unused": "is no longer needed",
}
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
    add_json_argument(parser)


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
    announce = partial(write_progress, options)
    if checkpoint is not None:
        _open_checkpoint(progress, checkpoint, announce)
    with stop_on_signal() as stop:
        run = ReencryptionRun(progress, checkpoint, stop, announce)
        run.scan_all()
        rewritten = progress.total().rewritten
        if run.complete and rewritten:
            # A value can move behind the cursor, as a message does from the outbox to its queue.
            announce(f"Rewrote {rewritten} values. Checking that none was missed.")
            progress.verifying, progress.locations = True, {}
            run.scan_all()
    if run.complete and checkpoint is not None:
        checkpoint.unlink(missing_ok=True)
    write_report(options, _report(run, rewritten), _as_lines)
    if not run.complete:
        return EXIT_INCOMPLETE
    total = progress.total()
    has_other_keys = total.by_key.keys() - {progress.key_id}
    return EXIT_VALUES_REMAIN if _doubt(run, total) or has_other_keys else 0


def _open_checkpoint(progress: ScanProgress, path: Path, announce: Callable[[str], None]) -> None:
    try:
        if path.exists():
            progress.resume(path)
            announce(f"Resuming from {path}.")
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
    announce: Callable[[str], None]
    """Writes a line about the progress."""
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
                suffix = "" if totals.done else " so far"
                self.announce(f"{location.name}: {_counts(totals)}{suffix}")
                print_at = clock.monotonic() + PROGRESS_EVERY_S

    @contextmanager
    def _reporting_failure(self, name: str) -> Iterator[None]:
        try:
            yield
        except (CoordinationError, StatementError, django.db.Error, *UNREACHABLE) as error:
            self.unreachable.append(name)
            self.announce(f"{name}: could not be scanned: {str(error).strip()}")


def _counts(totals: ScanTotals) -> str:
    counts = {
        "rewritten": totals.rewritten,
        "unreadable": totals.unreadable,
        "not inspected": totals.uninspected,
    }
    details = "".join(f", {count} {label}" for label, count in counts.items() if count)
    return f"{totals.by_key.total()} values{details}"


def _report(run: ReencryptionRun, rewritten: int) -> dict[str, Any]:
    total = run.progress.total()
    configured, doubt = conf.current().encryption.keys, _doubt(run, total)
    missing = sorted(filter(None, total.by_key.keys() - configured.keys()))
    keys = []
    for key_id in [*configured, *missing]:
        if key_id == run.progress.key_id:
            status = "current"
        elif key_id in missing:
            status = "missing"
        elif total.by_key[key_id]:
            status = "needed"
        else:
            status = "unknown" if doubt else "unused"
        keys.append({"id": key_id, "status": status, "values": total.by_key[key_id]})
    return {
        "keys": keys,
        "clear_text": total.by_key[None],
        "rewritten": rewritten,
        "incomplete": doubt or None,
        "unreachable": run.unreachable,
        "locations": [
            {
                "name": name,
                "values": totals.by_key.total(),
                "unreadable": totals.unreadable,
                "uninspected": totals.uninspected,
                "clear_reasons": totals.reasons,
            }
            for name, totals in run.progress.locations.items()
        ],
    }


def _as_lines(report: Mapping[str, Any]) -> Iterator[str]:
    """Say whether each encryption key is still needed."""
    doubt = report["incomplete"]
    yield from NOT_COVERED.split("\n")
    for key in report["keys"]:
        verdict = KEY_VERDICTS[key["status"]].format(count=key["values"], doubt=doubt)
        yield f"Key {key['id']!r} {verdict}."
    locations = report["locations"]
    reasons = {each["name"]: each["clear_reasons"] for each in locations if each["clear_reasons"]}
    if reasons:
        yield (
            f"{sum(reasons.values())} reasons of aborts and retries, such as those passed to "
            "vote_no(), cannot be encrypted. They stay until they are pruned, in: "
            f"{'; '.join(reasons)}."
        )
    if report["clear_text"] or not (reasons or doubt):
        yield f"{report['clear_text']} values are in clear text."
    else:
        yield f"No {'other ' if reasons else ''}clear text was found."
    if doubt:
        yield f"The result is incomplete, because {doubt}."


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
