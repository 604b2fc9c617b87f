"""Finds and describes the session, prepared transaction or standby that holds back vacuum."""

from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health import thresholds
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.holder_fixes import ending_command, ending_fix
from coordination.transactions.core import prepared_names
from coordination.translatable import Text, join_sentences

_SHOWN: Final = ("kind", "name", "user", "application", "database", "age_ms", "transactions")


class DeadRows(NamedTuple):
    """PostgreSQL's estimates of the excess dead rows in Concord's busy tables."""

    total: int
    at_last_analyze: int
    """Those that autovacuum's last pass left behind."""


class VacuumWatch:
    """Follows the holder of a database's oldest snapshot, from one sample to the next.

    PostgreSQL shows no age for a slot, a standby or another role's session, so the watch times
    those. `doctor` takes only one sample. There, the rows that autovacuum left are the evidence.
    """

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._is_first_sample = True
        self._xid: str | None = None
        self._first_seen_ms = 0
        self._outlasted_autovacuum = False

    def update(
        self, holder: Mapping[str, Any] | None, dead: DeadRows, now_ms: int
    ) -> Iterator[RawProblem]:
        """Add a sample, and yield a problem if the holder is old. Without harm, it is None."""
        xid = holder["xid"] if holder else None
        if xid != self._xid:
            self._xid = xid
            self._first_seen_ms = now_ms
            were_left = dead.at_last_analyze >= thresholds.DEAD_ROWS
            self._outlasted_autovacuum = self._is_first_sample and were_left
        self._is_first_sample = False
        if holder and self._is_old(holder, now_ms):
            yield RawProblem(
                cause=Cause.VACUUM_BLOCKED,
                subject=self._alias,
                status=HealthStatus.DEGRADED,
                params={key: holder[key] for key in _SHOWN} | {"count": dead.total},
            )

    def _is_old(self, holder: Mapping[str, Any], now_ms: int) -> bool:
        if holder["transactions"] < thresholds.SNAPSHOT_TRANSACTIONS:
            return False
        if holder["age_ms"] is not None:
            return bool(holder["age_ms"] >= thresholds.SNAPSHOT_MS)
        return self._outlasted_autovacuum or now_ms - self._first_seen_ms >= thresholds.SNAPSHOT_MS


_HOLDERS: Final = {
    "session": _("Session {name} ({owner}) has an open transaction in the database {database}."),
    "prepared": _(
        "The prepared transaction {name} ({owner}) is pending in the database {database}."
    ),
    "slot": _("The replication slot {name} keeps an old snapshot."),
    "standby": _("The standby of session {name} ({owner}) keeps an old snapshot."),
}


def _describe_holder(alias: str, params: Params) -> ProblemDescription:
    """Describe the holder of the oldest snapshot in the database `alias`."""
    kind = params.get("kind", "session")
    holder = _HOLDERS[kind]
    name = params.get("name", "PID")
    owner = ", ".join(filter(None, (params.get("user"), params.get("application"))))
    harm = _("About {count:,} dead rows cannot be removed, so tables grow and calls get slower.")
    fix = ending_fix(kind, name)
    command = ""
    if prepared_names.gid_of(name):
        fix = _("It is a branch of a Concord transaction. Resolve it in the project that began it.")
        command = ending_command(kind, name)
    return ProblemDescription(
        format_lazy(_("Vacuum is held back in the database {name}"), name=alias),
        join_sentences(
            format_lazy(holder, name=name, owner=owner, database=params.get("database", alias)),
            _age(params),
            format_lazy(harm, count=params.get("count", 0)),
        ),
        fix,
        command,
    )


def _age(params: Params) -> Text:
    if params.get("age_ms") is None:
        count = params.get("transactions", 0)
        return format_lazy(_("It is {count:,} transactions old."), count=count)
    return format_lazy(_("It is {count:,} seconds old."), count=params["age_ms"] // 1000)


RULES: Final = RuleSet(causes={Cause.VACUUM_BLOCKED: CauseDefinition(_describe_holder)})
