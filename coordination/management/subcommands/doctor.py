"""Check the settings and every configured server. Exit with 1 if there is a problem."""

import sys
from argparse import ArgumentParser
from collections.abc import Mapping
from typing import Any

from django.core.checks import ERROR, WARNING, run_checks
from django.core.exceptions import ImproperlyConfigured
from django.utils import translation

from coordination import conf
from coordination.health.api import read_health, reset_health
from coordination.health.checks import TAG, shared_commits
from coordination.health.checks.capabilities import with_capability_errors
from coordination.health.checks.jobs import check_skipped_modules
from coordination.health.doctor import Probe, health_messages, processes, report
from coordination.health.doctor.runner import probe_all
from coordination.health.types import Health
from coordination.management.output import add_json_argument, write_report
from coordination.workers.supervisor import skipped_modules

DEADLINE_MS = 8_000
LEVELS = {"ERROR": ERROR, "WARNING": WARNING}


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    add_json_argument(parser)
    parser.add_argument(
        "--fail-level",
        choices=LEVELS,
        default="ERROR",
        help="Lowest message level that makes the command exit with 1, as in Django's `check` "
        "(default: ERROR).",
    )


def handle(options: Mapping[str, Any]) -> None:
    """Run the system checks, check every configured server, and print the report.

    Exit with 1 if a server is unreachable, or if a message is an error or at least as severe as
    `--fail-level`. The problems of the health assessment are warnings.
    """
    # The probes below contact the servers. Since Django 6.1, run_checks() without `databases` would
    # contact every database too.
    messages = with_capability_errors(run_checks(tags=[TAG], databases=[]))
    skipped = check_skipped_modules(None)  # before another check imports the URLconf
    probes = _run_probes()
    messages += [message for probe in probes for message in probe.messages]
    health = _read_health() if probes else None
    if probes:
        failures = {probe.name: probe.detail for probe in probes if not probe.answered}
        found = shared_commits.doctor_messages(failures)
        messages += [message for message in found if message not in messages]
    with translation.override(None):  # the rest of the report is English too
        if health is not None:
            probes += processes.probes(health)
            messages += health_messages.messages(health)
            if not any(message.id == skipped_modules.CHECK_ID for message in messages):
                messages += skipped  # no sweeper has reported them
        messages = [message for message in messages if not message.is_silenced()]
        findings = report.DoctorFindings(probes, messages, health)
        write_report(options, findings, report.as_lines, report.as_json)
    level = LEVELS[options["fail_level"]]
    if not findings.is_good or any(message.level >= level for message in messages):
        sys.exit(1)


def _run_probes() -> list[Probe]:
    try:
        conf.current()
    except ImproperlyConfigured:
        return []  # concord.E001 reports this, and the list of servers is unknown
    return probe_all(deadline_ms=DEADLINE_MS)


def _read_health() -> Health:
    try:
        return read_health(fresh=True)
    finally:
        reset_health()
