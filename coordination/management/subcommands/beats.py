"""List the Celery beats that health watches, or dismiss one that is gone for good."""

from __future__ import annotations

import argparse
from collections.abc import Mapping
from typing import Any

from coordination.exceptions import InvalidArgument
from coordination.health.rules.text_parts import concord_command
from coordination.kernel.reprs import short_repr
from coordination.management.command_origin import command_origin
from coordination.management.output import add_json_argument, entry_lines, write_report
from coordination.security.audit.api import system_user
from coordination.workers.beat_reports.core.records import STOPPED_MS, BeatRecord
from coordination.workers.beat_reports.operations import dismiss_beat
from coordination.workers.beat_reports.repository import read_beats


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `manage.py concord beats`."""
    parser.add_argument(
        "--dismiss",
        metavar="ID",
        help="End the alarm of a stopped or failing beat. Health reports its next fault again.",
    )
    parser.add_argument("--reason", default="", help="Reason to record in the audit log.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Dismiss a beat if requested. Otherwise list the beats, and return 1 if any has an alarm."""
    if options["dismiss"] is not None:
        _dismiss(options["dismiss"], reason=options["reason"])
        write_report(options, {"dismissed": options["dismiss"]}, _as_lines)
        return 0
    beats = read_beats()
    write_report(options, {"beats": [_beat_json(beat) for beat in beats]}, _as_lines)
    return int(any(beat.needs_operator for beat in beats))


def _dismiss(beat_id: str, *, reason: str) -> None:
    with command_origin():
        is_dismissed = dismiss_beat(beat_id, actor=system_user(), reason=reason)
    if not is_dismissed:
        raise InvalidArgument(
            f"No beat with the id {short_repr(beat_id)} is failing, or has been stopped for "
            f"{STOPPED_MS // 1000} seconds. Run `concord beats` to list the beats."
        )


def _beat_json(beat: BeatRecord) -> dict[str, Any]:
    return {
        "id": beat.id,
        "state": beat.state,
        "last_active_s": beat.advanced_ago_ms // 1000,
        "process": beat.process,
        "scheduler": beat.scheduler,
        "entries": list(beat.schedule.entries),
        "failing": [
            {"entry": name, "error": failure.error, "failing_s": failure.first_ago_ms // 1000}
            for name, failure in beat.failing_entries.items()
        ],
        "command": concord_command("beats", "--dismiss", beat.id) if beat.is_stopped else "",
    }


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    if "dismissed" in report:
        return [f"Dismissed the beat {report['dismissed']}."]
    lines = [line for beat in report["beats"] for line in _beat_lines(beat)]
    return lines or ["No Celery beat is known."]


def _beat_lines(beat: Mapping[str, Any]) -> list[str]:
    details = [f"Process: {beat['process']}", f"Scheduler: {beat['scheduler']}"]
    if beat["entries"]:
        details.append(f"Entries: {', '.join(beat['entries'])}")
    details += [
        f"Not sent for {each['failing_s']} s: {each['entry']} ({each['error']})"
        for each in beat["failing"]
    ]
    if beat["command"]:
        details.append(f"If it is gone for good: {beat['command']} --reason '…'")
    title = f"{beat['id']}: {beat['state']}, last active {beat['last_active_s']} s ago"
    return entry_lines(title, *details)
