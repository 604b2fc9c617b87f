"""Describes the problems of verdicts, transactions, locks, queues and caches."""

from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination import conf
from coordination.health.causes import Cause
from coordination.health.descriptions.parts import (
    DOCTOR_COMMAND,
    Params,
    ProblemDescription,
    concord_command,
    is_task_queue,
    with_error,
)
from coordination.queues.declared_consumers import declared_consumers
from coordination.translatable import Text

_VIOLATED_TITLES: Final = {
    "atomicity": _("Atomicity is violated"),
    "mutual_exclusion": _("Mutual exclusion is violated"),
    "counter_history": _("The history of a counter is violated"),
    "queue_balance": _("The balance of a queue is violated"),
    "cache_staleness": _("The staleness bound of a cache is violated"),
}


def _violated(verdict: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "{count:,} violation is not acknowledged, and your data may be inconsistent.",
        "{count:,} violations are not acknowledged, and your data may be inconsistent.",
        count,
    )
    return ProblemDescription(
        _VIOLATED_TITLES.get(verdict, _("A guarantee is violated")),
        format_lazy(effect, count=count),
        _("Read the evidence on the verdict's page, repair the data, then acknowledge it there."),
        concord_command("verify"),
    )


_OVERDUE_TITLES: Final = {
    "atomicity": _("The audit of transactions is overdue"),
    "mutual_exclusion": _("The audit of locks is overdue"),
    "counter_history": _("The audit of counters is overdue"),
    "queue_balance": _("The audit of queues is overdue"),
    "cache_staleness": _("The audit of caches is overdue"),
}


def _overdue(verdict: str, params: Params) -> ProblemDescription:
    fix = _("Read the observer's log. Restore its access to the store, or give it more CPU.")
    return ProblemDescription(
        _OVERDUE_TITLES.get(verdict, _("An audit is overdue")),
        _("The records were not compared with the store in time, so damage could go unnoticed."),
        with_error(fix, params.get("reason", "")),
    )


_ABORTS_FIX: Final = _(
    "Read why the affected transactions aborted. If they timed out, add workers or finish the "
    "transactions that block them."
)


def _commits_stopped(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "The last {count:,} transaction aborted.", "The last {count:,} transactions aborted.", count
    )
    return ProblemDescription(
        _("Commits have stopped"), format_lazy(effect, count=count), _ABORTS_FIX, DOCTOR_COMMAND
    )


def _aborts_spiking(_subject: str, params: Params) -> ProblemDescription:
    effect = _("{percent} percent of the recent transactions aborted.")
    return ProblemDescription(
        _("Aborts have spiked"),
        format_lazy(effect, percent=params.get("percent", 50)),
        _ABORTS_FIX,
        DOCTOR_COMMAND,
    )


def _participant_failing(_subject: str, params: Params) -> ProblemDescription:
    names = ", ".join(params.get("participants", ()))
    title = format_lazy(_("Every transaction with {names} aborts"), names=names)
    return _commits_stopped("", params)._replace(title=title)


def _first_gid(params: Params) -> str:
    return next((key for _kind, key, _name in params.get("affected", ())), "GID")


def _in_doubt(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction is in doubt", "{count:,} transactions are in doubt", count
    )
    return ProblemDescription(
        format_lazy(title, count=count),
        _("Prepared branches keep their locks until the outcome is decided."),
        _(
            "The transaction's page names the participant or the session that it waits for. "
            "Fix that, or abort the transaction."
        ),
        concord_command("resolve", _first_gid(params), "--explain"),
    )


def _stuck(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction is stuck", "{count:,} transactions are stuck", count
    )
    return ProblemDescription(
        format_lazy(title, count=count),
        _("Unfinished branches keep their locks, and readers may see a partial result."),
        _(
            "The transaction's page names the error or the blocking session. Fix that, and "
            "recovery is automatic. A compensation that cannot succeed can be marked done by hand."
        ),
        concord_command("resolve", _first_gid(params), "--explain"),
    )


def _heuristic(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction has a heuristic outcome",
        "{count:,} transactions have a heuristic outcome",
        count,
    )
    return ProblemDescription(
        format_lazy(title, count=count),
        _("A branch finished against the decided outcome, so your data may be inconsistent."),
        _("Repair the data, then acknowledge the transaction."),
        concord_command("resolve", _first_gid(params), "--acknowledge", "--reason", "..."),
    )


def _deadlock(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy("{count:,} lock is deadlocked", "{count:,} locks are deadlocked", count)
    return ProblemDescription(
        format_lazy(title, count=count),
        _("The holders wait for each other, and none of them has given up."),
        _("Force the release of one of the locks on its page, or stop one of the holders."),
    )


def _unflushed(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    effect = ngettext_lazy(
        "{count:,} change exists only in Redis.", "{count:,} changes exist only in Redis.", count
    )
    return ProblemDescription(
        format_lazy(_("Writes to the cache {name} do not reach the database"), name=alias),
        format_lazy(effect, count=count),
        _("Check the flusher's log, or flush the cache now. Do not empty or replace its Redis."),
        concord_command("flush", alias, "--once"),
    )


def _cache_dead_letters(alias: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = _("The cache {name} has dead letters")
    if params.get("grows"):
        title = _("Dead letters of the cache {name} are growing")
    if "waiting" in params:  # in the alert about the incident's end
        title = ngettext_lazy(
            "Dead letters of the cache {name} have stopped growing; {count:,} still waits",
            "Dead letters of the cache {name} have stopped growing; {count:,} still wait",
            count,
        )
    effect = ngettext_lazy(
        "{count:,} acknowledged change was rejected, and is not in the database.",
        "{count:,} acknowledged changes were rejected, and are not in the database.",
        count,
    )
    return ProblemDescription(
        format_lazy(title, name=alias, count=count),
        format_lazy(effect, count=count),
        _("Read the errors on the cache's page. Fix the cause, then write those keys again."),
    )


def _queue_label(key: str) -> str:
    """Return the queue's name, with its store unless that is the default store."""
    store, _space, name = key.partition(" ")
    return name if store == conf.current().default else f"{name} ({store})"


def _waiting_messages(params: Params) -> Text:
    count = params.get("count", 1)
    text = ngettext_lazy("{count:,} message is waiting.", "{count:,} messages are waiting.", count)
    return format_lazy(text, count=count)


def _consumer_command(key: str) -> str:
    if is_task_queue(key):
        return concord_command("run", "--only", "tasks")
    store, _space, name = key.partition(" ")
    if (store, name) in declared_consumers(strict=False):
        return concord_command("run", "--only", "consume")
    return concord_command("consume", name, "--using", store, "--handler", "HANDLER")


def _consumer_stopped(key: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The consumer of the queue {name} is not running"), name=_queue_label(key)),
        _("The queue's messages are not handled."),
        _("Start the process. If it should be running, restart it and read its log."),
        concord_command("run", "--only", "consume"),
    )


def _consumer_missing(key: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The queue {name} has no consumer"), name=_queue_label(key)),
        _waiting_messages(params),
        _("Start a consumer. If the messages are meant to wait, pause the queue."),
        _consumer_command(key),
    )


def _backlog(key: str, params: Params) -> ProblemDescription:
    name, effect = _queue_label(key), _waiting_messages(params)
    if params.get("paused"):
        title = format_lazy(_("The queue {name} is paused"), name=name)
        return ProblemDescription(title, effect, _("Resume the queue on its page."))
    return ProblemDescription(
        format_lazy(_("The queue {name} has a backlog"), name=name),
        effect,
        _("Add consumers, or find out why they are slow."),
        _consumer_command(key),
    )


def _dead_letters(key: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = _("The queue {name} has dead letters")
    if params.get("grows"):
        title = _("Dead letters of the queue {name} are growing")
    if (waiting := params.get("waiting")) is not None:  # in the alert about the incident's end
        title = ngettext_lazy(
            "Dead letters of the queue {name} have stopped growing; {count:,} still waits",
            "Dead letters of the queue {name} have stopped growing; {count:,} still wait",
            waiting,
        )
    effect = ngettext_lazy(
        "{count:,} message has failed and is not retried.",
        "{count:,} messages have failed and are not retried.",
        count,
    )
    return ProblemDescription(
        format_lazy(title, name=_queue_label(key), count=count),
        format_lazy(effect, count=count),
        _("Read their errors on the queue's page. Fix the cause, then redrive the dead letters."),
    )


DESCRIBERS: Final = {
    Cause.CONSUMER_STOPPED: _consumer_stopped,
    Cause.CONSUMER_MISSING: _consumer_missing,
    Cause.VERDICT_VIOLATED: _violated,
    Cause.COMMITS_STOPPED: _commits_stopped,
    Cause.ABORTS_SPIKING: _aborts_spiking,
    Cause.PARTICIPANT_FAILING: _participant_failing,
    Cause.VERDICT_OVERDUE: _overdue,
    Cause.IN_DOUBT: _in_doubt,
    Cause.STUCK: _stuck,
    Cause.HEURISTIC: _heuristic,
    Cause.DEADLOCK: _deadlock,
    Cause.CACHE_UNFLUSHED: _unflushed,
    Cause.CACHE_DEAD_LETTERS: _cache_dead_letters,
    Cause.BACKLOG: _backlog,
    Cause.DEAD_LETTERS: _dead_letters,
}
