"""Finds and describes databases, stores and brokers that are unreachable or not migrated."""

import shlex
from collections.abc import Iterator
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import CELERY_WORKER_CAUSES, TRANSACTION_CAUSES, Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import DOCTOR_COMMAND, with_error
from coordination.health.server_faults import REDIS_OUT_OF_MEMORY, ServerState, fault_of
from coordination.translatable import Text, join_sentences

_NAMES_AND_SETTINGS: Final = {
    Cause.DATABASE_UNREACHABLE: (_("The database {name}"), "DATABASES[{!r}]"),
    Cause.STORE_UNREACHABLE: (_("The store {name}"), "COORDINATION['STORES'][{!r}]"),
    Cause.CACHE_UNREACHABLE: (_("The Redis of the cache {name}"), "CACHES[{!r}]"),
    Cause.BROKER_UNREACHABLE: (_("The broker"), "CELERY_BROKER_URL"),
}


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    lost_acceptors = sum(outage.server.is_acceptor for outage in facts.outages)
    has_majority = 2 * lost_acceptors < facts.needs.acceptors
    for outage in facts.outages:
        server = outage.server
        stops_work = server.is_essential or (server.is_acceptor and not has_majority)
        is_down = stops_work and fault_of(outage.error).state is not ServerState.OVERLOADED
        yield RawProblem(
            cause=server.cause,
            subject=server.alias,
            status=HealthStatus.DOWN if is_down else HealthStatus.DEGRADED,
            params={
                "address": server.address,
                "error": outage.error,
                "stops_work": stops_work,
                "is_coordinator": server.is_coordinator,
                "holds_heartbeats": server.holds_heartbeats,
                "is_for_blocks": server.is_for_blocks,
                "is_written_by_blocks": server.is_written_by_blocks,
                "has_participants": bool(facts.needs.participant_nodes or facts.needs.peers),
            },
            since_ms=outage.since_ms,
        )
    if facts.lacks_tables or (facts.coordinator and not facts.coordinator.has_incident_table):
        yield RawProblem(
            cause=Cause.NOT_MIGRATED,
            subject=facts.needs.coordinator,
            status=HealthStatus.DOWN if facts.lacks_tables else HealthStatus.DEGRADED,
        )


def unmigrated_store(alias: str) -> RawProblem:
    """Return the problem of a store's database that has no table for the observer's mark."""
    return RawProblem(
        cause=Cause.NOT_MIGRATED,
        subject=alias,
        status=HealthStatus.DEGRADED,
        params={"is_store": True},
    )


def title_and_fix(
    cause: Cause, alias: str, error: str, *, holds_events: bool = False
) -> tuple[Text, Text]:
    """Return what the error of the server `alias` means, and what the operator should do."""
    name, setting = _NAMES_AND_SETTINGS[cause]
    fault = fault_of(error)
    fix = fault.fix(setting.format(alias))
    if fault is REDIS_OUT_OF_MEMORY and holds_events:
        history = _(
            "Concord's history of events may be the cause. Make sure that manage.py concord run "
            "is running, because its observer trims that history."
        )
        fix = join_sentences(fix, history)
    return fault.title(format_lazy(name, name=alias)), fix


def _describe_database(alias: str, params: Params) -> ProblemDescription:
    effect = _("Work that uses this database fails or cannot finish.")
    if params.get("is_for_blocks"):
        effect = _("The distributed_atomic() blocks that use this database fail.")
    if params.get("is_coordinator"):
        effect = _("No transaction can begin or finish, and nothing is audited.")
    return _server(Cause.DATABASE_UNREACHABLE, alias, effect, params)


def _describe_store(alias: str, params: Params) -> ProblemDescription:
    return _server(Cause.STORE_UNREACHABLE, alias, _("Calls that use this store fail."), params)


def _describe_cache(alias: str, params: Params) -> ProblemDescription:
    effect = _("The caches on this server cannot store or invalidate values.")
    description = _server(Cause.CACHE_UNREACHABLE, alias, effect, params)
    return description._replace(effect=effect, link=PageLink(_("View caches"), "caches"))


def _describe_broker(_subject: str, params: Params) -> ProblemDescription:
    effect = _("Celery's workers receive no tasks.")
    if params.get("has_participants"):
        effect = _("Celery's workers receive no tasks, so participants in workers do not run.")
    return _server(Cause.BROKER_UNREACHABLE, "", effect, params)


def _server(cause: Cause, alias: str, effect: Text, params: Params) -> ProblemDescription:
    error = params.get("error", "")
    fault = fault_of(error)
    if not params.get("stops_work", True):
        effect = _("Work goes on without this server.")
    elif fault.state is ServerState.OVERLOADED:
        effect = _("Work may be slow, and other problems cannot be checked.")
    elif fault.refuses_connections:
        effect = _("Work that needs a new connection to it fails.")
    may_be_readable = fault.refuses_connections or fault.state is ServerState.REJECTS_WRITES
    if params.get("holds_heartbeats") and not may_be_readable:
        effect = join_sentences(effect, _("The heartbeats of the processes cannot be read."))
    # One Redis may be both the broker and a store.
    causes = {cause, *(symptom["cause"] for symptom in params.get("symptoms", ()))}
    title, fix = title_and_fix(cause, alias, error, holds_events=Cause.STORE_UNREACHABLE in causes)
    return ProblemDescription(title, effect, with_error(fix, error), DOCTOR_COMMAND)


def _describe_not_migrated(alias: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The database {name} is not migrated"), name=alias),
        _("Some of Concord's tables are missing, so a loss of data would not be noticed.")
        if params.get("is_store")
        else _("Some of Concord's tables are missing, so no incidents are recorded or alerted."),
        _("Apply the migrations."),
        shlex.join(["python", "manage.py", "migrate", f"--database={alias}"]),
    )


RULES: Final = RuleSet(
    find=_find,
    causes={
        Cause.DATABASE_UNREACHABLE: CauseDefinition(
            _describe_database,
            explains=TRANSACTION_CAUSES | {Cause.CACHE_UNFLUSHED, Cause.QUEUE_STALLED},
        ),
        Cause.BROKER_UNREACHABLE: CauseDefinition(
            _describe_broker,
            # A Celery worker sends no heartbeats while it waits for its broker.
            explains=TRANSACTION_CAUSES | CELERY_WORKER_CAUSES,
        ),
        Cause.STORE_UNREACHABLE: CauseDefinition(_describe_store, explains=TRANSACTION_CAUSES),
        Cause.CACHE_UNREACHABLE: CauseDefinition(_describe_cache, explains={Cause.CACHE_UNFLUSHED}),
        Cause.NOT_MIGRATED: CauseDefinition(_describe_not_migrated, has_doctor_probe=True),
    },
)
