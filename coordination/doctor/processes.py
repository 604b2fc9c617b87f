"""Check by their heartbeats that the background processes are running."""

from collections.abc import Sequence
from typing import Final

from django.core.checks import Warning  # noqa: A004

from coordination import conf
from coordination.doctor import Probe, ProbeFinding
from coordination.exceptions import CoordinationError
from coordination.supervisor.roles import CHECK_IDS, Role, has_role
from coordination.workers.heartbeat_store import get_heartbeat_store
from coordination.workers.types import LastHeartbeat

NAMES: Final = {
    Role.PREPARE: "worker prepare",
    Role.FINISH: "worker finish",
    Role.CALL: "worker call",
    Role.SWEEP: "sweeper",
    Role.OBSERVE: "observer",
    Role.FLUSH: "cache flusher",
    Role.TASKS: "task worker",
}
_CONSEQUENCES: Final = {
    Role.PREPARE: "participants that are assigned to workers, or whose caller crashed, do not run",
    Role.FINISH: "a transaction that is interrupted after its decision keeps its locks for longer",
    Role.CALL: "calls by task name and tasks that wait for a lock do not run",
    Role.SWEEP: "work that a crash or a lost message interrupts is never finished",
    Role.OBSERVE: "transactions are not audited and old ones are not pruned",
    Role.FLUSH: "the changes of write-back caches do not reach the database",
    Role.TASKS: "Django's tasks do not run",
}


def probe(role: Role) -> Probe:
    """Check by its heartbeats that a background process of this kind (`role`) is running.

    An unreachable server is reported, not raised.
    """
    if (store := get_heartbeat_store()) is None:
        return _unknown(role, "heartbeats need a Redis store")
    try:
        heartbeats = store.read()
    except CoordinationError:
        return _unknown(role, "the Redis store cannot be read")  # its own probe reports the cause
    node = conf.current().node
    return _assess(role, [each for each in heartbeats if has_role(each.report, role, node)])


def missing(role: Role, detail: str) -> Probe:
    """Return a probe result that warns that no background process of this kind is running."""
    hint = "Run `manage.py concord run` as a permanent process."
    if role is Role.SWEEP:
        hint += " If a scheduler runs `concord sweep --once` instead, silence this check."
    subject = f"`concord {role}`" if role in (Role.OBSERVE, Role.SWEEP) else f"The role `{role}`"
    message = Warning(
        f"{subject} {detail}. Without it, {_CONSEQUENCES[role]}.",
        hint=hint,
        id=CHECK_IDS[role],
    )
    return Probe(
        name=NAMES[role],
        answered=True,
        detail=detail,
        messages=(message,),
        finding=ProbeFinding.MISSING,
    )


def _assess(role: Role, heartbeats: Sequence[LastHeartbeat]) -> Probe:
    if not heartbeats:
        return missing(role, "is not running")
    latest = min(heartbeats, key=lambda each: each.ago_ms)
    if latest.is_silent:
        return missing(role, f"has not reported for {latest.ago_ms // 1000} s")
    return Probe(name=NAMES[role], answered=True, detail="is running")


def _unknown(role: Role, reason: str) -> Probe:
    detail = f"status unknown: {reason}; make sure that `manage.py concord run` is running"
    return Probe(name=NAMES[role], answered=True, detail=detail, finding=ProbeFinding.UNKNOWN)
