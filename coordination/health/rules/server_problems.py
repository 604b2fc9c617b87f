"""Finds and describes databases, stores and brokers that are unreachable or not migrated."""

import shlex
from collections.abc import Iterator
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import CELERY_WORKER_CAUSES, TRANSACTION_CAUSES, Cause, HealthStatus
from coordination.health.facts import HealthFacts
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.login_failures import is_login_failure
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.text_parts import DOCTOR_COMMAND, with_error
from coordination.health.write_rejections import is_denial, is_redis_full, is_write_rejection
from coordination.translatable import Text, join_sentences


def _find(facts: HealthFacts) -> Iterator[RawProblem]:
    lost_acceptors = sum(outage.server.is_acceptor for outage in facts.outages)
    has_majority = 2 * lost_acceptors < facts.needs.acceptors
    for outage in facts.outages:
        server = outage.server
        stops_work = server.is_essential or (server.is_acceptor and not has_majority)
        yield RawProblem(
            cause=server.cause,
            subject=server.alias,
            status=HealthStatus.DOWN if stops_work else HealthStatus.DEGRADED,
            params={
                "address": server.address,
                "error": outage.error,
                "stops_work": stops_work,
                "is_coordinator": server.is_coordinator,
                "holds_heartbeats": server.holds_heartbeats,
                "is_for_blocks": server.is_for_blocks,
                "is_written_by_blocks": server.is_written_by_blocks,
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


def _describe_database(alias: str, params: Params) -> ProblemDescription:
    effect = _("Transactions with a participant in this database abort or cannot finish.")
    if params.get("is_for_blocks"):
        effect = _("The distributed_atomic() blocks that use this database fail.")
    if params.get("is_coordinator"):
        effect = _("No transaction can begin or finish, and nothing is audited.")
    titles = (
        _("The database {name} is unreachable"),
        _("The database {name} rejects the login"),
        _("The database {name} rejects writes"),
    )
    return _server(titles, alias, effect, f"DATABASES[{alias!r}]", params)


def _describe_store(alias: str, params: Params) -> ProblemDescription:
    effect = _("Calls on its locks, counters and queues fail.")
    titles = (
        _("The store {name} is unreachable"),
        _("The store {name} rejects the login"),
        _("The store {name} rejects writes"),
    )
    return _server(titles, alias, effect, f"COORDINATION['STORES'][{alias!r}]", params)


def _describe_cache(alias: str, params: Params) -> ProblemDescription:
    effect = _("The caches on this server cannot store or invalidate values.")
    titles = (
        _("The Redis of the cache {name} is unreachable"),
        _("The Redis of the cache {name} rejects the login"),
        _("The Redis of the cache {name} rejects writes"),
    )
    description = _server(titles, alias, effect, f"CACHES[{alias!r}]", params)
    return description._replace(effect=effect, link=PageLink(_("View caches"), "caches"))


def _describe_broker(_subject: str, params: Params) -> ProblemDescription:
    effect = _("Celery's workers receive no tasks, so participants in workers do not run.")
    titles = (
        _("The broker is unreachable"),
        _("The broker rejects the login"),
        _("The broker rejects writes"),
    )
    return _server(titles, "", effect, "CELERY_BROKER_URL", params)


def _server(
    titles: tuple[Text, Text, Text], alias: str, effect: Text, setting: str, params: Params
) -> ProblemDescription:
    error = params.get("error", "")
    if not params.get("stops_work", True):
        effect = _("Work goes on without this server.")
    rejects_writes = is_write_rejection(error)
    if params.get("holds_heartbeats") and not rejects_writes:
        effect = join_sentences(effect, _("The heartbeats of the processes cannot be read."))
    if is_login_failure(error):
        title = titles[1]
        advice = _("Correct the user and the password in {setting}.")
    elif is_denial(error):
        title = titles[2]
        advice = _("Give the account in {setting} the permission that it lacks.")
    elif is_redis_full(error):
        title = titles[2]
        advice = _(
            "Redis is full, and Concord's history of events may be the cause. Make sure that "
            "manage.py concord run is running, because its observer trims that history. Otherwise "
            "drain queues, or raise maxmemory on the server in {setting}."
        )
    elif rejects_writes:
        title = titles[2]
        advice = _(
            "Free memory or disk space, make the server writable, or point {setting} at the "
            "primary."
        )
    else:
        title = titles[0]
        advice = _("Start the server, or correct its address in {setting}.")
    fix = with_error(format_lazy(advice, setting=setting), error)
    return ProblemDescription(format_lazy(title, name=alias), effect, fix, DOCTOR_COMMAND)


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
