"""Describes missing keys and grants, blocked sessions and stalled outboxes."""

from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.causes import Cause
from coordination.health.descriptions.parts import (
    Params,
    ProblemDescription,
    concord_command,
    with_error,
)


def _key(subject: str, params: Params) -> ProblemDescription:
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
    fix, command = _("Give every process the same ids and secrets in {setting}."), ""
    if "places" in params:
        effect = _("Work that needs the values in these places fails: {names}.")
        fix = _("Put the key that encrypted them back into {setting}, and restart the processes.")
        command = concord_command("reencrypt", "--dry-run")
    return ProblemDescription(
        format_lazy(title, name=key_id),
        format_lazy(effect, names=", ".join(params.get("places") or params.get("processes", ()))),
        format_lazy(fix, setting=f"COORDINATION[{purpose.upper()!r}]['KEYS']"),
        command,
    )


def _grant(alias: str, params: Params) -> ProblemDescription:
    count, role = params.get("count", 1), params.get("role", "ROLE")
    effect = ngettext_lazy(
        "The role {role} lacks privileges on {count:,} object, so calls that use it fail.",
        "The role {role} lacks privileges on {count:,} objects, so calls that use them fail.",
        count,
    )
    quoted = role.replace('"', '""')
    sql = " ".join(f'GRANT {each} TO "{quoted}";' for each in params.get("grants", ()))
    return ProblemDescription(
        format_lazy(_("A grant is missing in the database {name}"), name=alias),
        format_lazy(effect, role=role, count=count),
        format_lazy(_("As the owner of the tables, run: {sql}"), sql=sql),
    )


def _blocked(alias: str, params: Params) -> ProblemDescription:
    count, pid = params.get("count", 1), params.get("pid", "PID")
    effect = ngettext_lazy(
        "{count:,} session of Concord waits for a lock that session {pid} ({owner}) holds.",
        "{count:,} sessions of Concord wait for a lock that session {pid} ({owner}) holds.",
        count,
    )
    owner = ", ".join(filter(None, (params.get("user"), params.get("application"))))
    fix = _("Finish that session's transaction, or roll it back with: {sql}")
    return ProblemDescription(
        format_lazy(_("Sessions are blocked in the database {name}"), name=alias),
        format_lazy(effect, count=count, pid=pid, owner=owner),
        format_lazy(fix, sql=f"SELECT pg_terminate_backend({pid});"),
    )


def _outbox(alias: str, params: Params) -> ProblemDescription:
    count, error = params.get("count", 1), params.get("error", "")
    effect = ngettext_lazy(
        "{count:,} committed message is not published. The oldest is for the queue {queue}.",
        "{count:,} committed messages are not published. The oldest is for the queue {queue}.",
        count,
    )
    fix = _("Start the sweeper, which publishes them. If it is running, read its log.")
    if error:
        fix = _("Fix the cause. The sweeper then publishes them within a minute.")
    return ProblemDescription(
        format_lazy(_("Messages wait in the outbox of the database {name}"), name=alias),
        format_lazy(effect, count=count, queue=params.get("queue", "")),
        with_error(fix, error),
        "" if error else concord_command("run", "--only", "sweep"),
    )


DESCRIBERS: Final = {
    Cause.KEY_MISSING: _key,
    Cause.GRANT_MISSING: _grant,
    Cause.SESSIONS_BLOCKED: _blocked,
    Cause.OUTBOX_STALLED: _outbox,
}
