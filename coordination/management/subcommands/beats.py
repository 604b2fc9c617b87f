"""List the Celery beats that health watches, or dismiss one that is gone for good."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from coordination.audit.api import system_user
from coordination.beats.core.records import STOPPED_MS, BeatRecord
from coordination.beats.operations import dismiss_beat
from coordination.beats.repository import read_beats
from coordination.exceptions import InvalidArgument
from coordination.health.rules.text_parts import concord_command
from coordination.kernel.reprs import short_repr
from coordination.management.command_origin import command_origin
from coordination.management.output import write_entry, write_lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord beats`."""
    parser.add_argument(
        "--dismiss",
        metavar="ID",
        help="End the alarm of a stopped or failing beat. Health reports its next fault again.",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")


def handle(options: Mapping[str, Any]) -> int:
    """Dismiss a beat if requested. Otherwise list the beats, and return 1 if any has an alarm."""
    if options["dismiss"] is not None:
        _dismiss(options["dismiss"], reason=options["reason"])
        return 0
    beats = read_beats()
    for beat in beats:
        write_entry(*_describe(beat))
    if not beats:
        write_lines("No Celery beat is known.")
    return int(any(beat.needs_operator for beat in beats))


def _dismiss(beat_id: str, *, reason: str) -> None:
    with command_origin():
        is_dismissed = dismiss_beat(beat_id, actor=system_user(), reason=reason)
    if not is_dismissed:
        raise InvalidArgument(
            f"No beat with the id {short_repr(beat_id)} is failing, or has been stopped for "
            f"{STOPPED_MS // 1000} seconds. Run `concord beats` to list the beats."
        )
    write_lines(f"Dismissed the beat {beat_id}.")


def _describe(beat: BeatRecord) -> list[str]:
    lines = [
        f"{beat.id}: {beat.state}, last active {beat.advanced_ago_ms // 1000} s ago",
        f"Process: {beat.process}",
        f"Scheduler: {beat.scheduler}",
    ]
    if beat.schedule.entries:
        lines.append(f"Entries: {', '.join(beat.schedule.entries)}")
    for name, failure in beat.failing_entries.items():
        lines.append(f"Not sent for {failure.first_ago_ms // 1000} s: {name} ({failure.error})")
    if beat.is_stopped:
        command = concord_command("beats", "--dismiss", beat.id)
        lines.append(f"If it is gone for good: {command} --reason '…'")
    return lines
