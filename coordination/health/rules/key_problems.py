"""Finds and describes missing encryption and signing keys."""

from collections.abc import Iterator, Sequence
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health import thresholds
from coordination.health.causes import KEY_CHECK_ID, Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import concord_command
from coordination.workers.heartbeats.types import ProcessKind


def missing_key(purpose: str, key_id: str, **where: Sequence[str]) -> RawProblem:
    """Return the problem of a key for `encryption` or `signing`, with its places or processes."""
    return RawProblem(
        cause=Cause.KEY_MISSING,
        subject=f"{purpose} {key_id}".strip(),
        status=HealthStatus.DEGRADED,
        params={name: each[: thresholds.AFFECTED_MAX] for name, each in where.items()},
    )


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield each key that a process lacks, unless it is already reported for stored values."""
    reported = {problem.key for problem in facts.inspected}
    lacking = {problem.key: problem for problem in _missing_in_processes(facts)}
    return (problem for key, problem in lacking.items() if key not in reported)


def _missing_in_processes(facts: HealthFacts) -> Iterator[RawProblem]:
    """Yield a problem for each key that a running process would need to read another's work."""
    if not facts.needs.checks_keys:
        return
    # The observer runs no work, and only Celery's workers verify signatures.
    live = [
        each
        for each in facts.heartbeats or ()
        if not each.is_silent and each.report.kind is not ProcessKind.OBSERVE
    ]
    workers = [each for each in live if each.report.kind is ProcessKind.WORKER]
    writers = [facts.needs.current_keys, *(each.report.current_keys for each in live)]
    for purpose, readers in (("encryption", live), ("signing", workers)):
        for key in sorted({keys[purpose] for keys in writers if purpose in keys}):
            lacking = [
                r.name for r in readers if key not in r.report.known_keys.get(purpose, [key])
            ]
            if lacking:
                yield missing_key(purpose, key.rpartition(":")[0], processes=lacking)


def _describe_key(subject: str, params: Params) -> ProblemDescription:
    purpose, _space, key_id = subject.partition(" ")
    if purpose == "signing":
        title = (
            _("The signing key {name} is missing") if key_id else _("A process has no signing key")
        )
        effect = _("These workers reject the tasks of another process: {names}.")
    else:
        title = (
            _("The encryption key {name} is missing")
            if key_id
            else _("Stored values cannot be decrypted")
        )
        effect = _("These processes cannot read what another process encrypts: {names}.")
    fix = _("Give every process the same ids and secrets in {setting}.")
    command = ""
    if "places" in params:
        effect = _("Work that needs the values in these places fails: {names}.")
        fix = _("Put the key that encrypted them back into {setting}, and restart the processes.")
        command = concord_command("reencrypt", "--dry-run")
    return ProblemDescription(
        format_lazy(title, name=key_id),
        format_lazy(effect, names=", ".join(params.get("places") or params.get("processes", ()))),
        format_lazy(fix, setting=f"COORDINATION[{purpose.upper()!r}]['KEYS']"),
        command,
        link=PageLink(_("View workers"), "workers") if "processes" in params else None,
    )


RULES: Final = RuleSet(
    find=_find, causes={Cause.KEY_MISSING: CauseDefinition(_describe_key, check_id=KEY_CHECK_ID)}
)
