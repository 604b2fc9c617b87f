"""The texts that explain each cause of a health problem to an operator.

Each cause has a title, an effect, a fix and a shell command. The texts are translated when shown.
Incidents store only the cause, the subject and the parameters, so any parameter may be missing.
"""

import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.causes import ROLE_CAUSES, Cause
from coordination.health.login_failures import is_login_failure
from coordination.health.write_rejections import is_write_rejection
from coordination.translatable import Text

Params = Mapping[str, Any]

DOCTOR_COMMAND: Final = "python manage.py concord doctor"
_TASK_QUEUE_PREFIX: Final = "tasks."


class ProblemDescription(NamedTuple):
    """The texts that explain a health problem to an operator, and a shell command that may help."""

    title: Text
    effect: Text
    fix: Text
    command: str = ""


def describe(cause: Cause, subject: str, params: Params) -> ProblemDescription:
    """Return the title, effect, fix and shell command to show for a health problem."""
    return _DESCRIBERS[cause](subject, params) if cause in _DESCRIBERS else _missing_role(cause)


def with_symptoms(effect: Text, titles: Sequence[Text]) -> Text:
    """Return the text `effect`, followed by the `titles` of the problem's symptoms.

    `effect` says what a health problem breaks. Its symptoms are the other problems that it causes.
    """
    return _sentences(effect, *(format_lazy(_("{title}."), title=title) for title in titles))


def is_task_queue(key: str) -> bool:
    """Return whether the queue with this key holds Django's tasks."""
    return _queue_name(key).startswith(_TASK_QUEUE_PREFIX)


def _sentences(*sentences: Text) -> Text:
    return format_lazy(" ".join(["{}"] * len(sentences)), *sentences)


def _concord(*arguments: str) -> str:
    return shlex.join(["python", "manage.py", "concord", *arguments])


def _queue_name(key: str) -> str:
    return key.partition(" ")[2]


def _database(alias: str, params: Params) -> ProblemDescription:
    effect = _("Transactions with a participant in this database abort or cannot finish.")
    if params.get("is_coordinator"):
        effect = _("No transaction can begin or finish, and nothing is audited.")
    titles = _("The database {name} is unreachable"), _("The database {name} rejects the login")
    return _server(titles, alias, effect, f"DATABASES[{alias!r}]", params)


def _store(alias: str, params: Params) -> ProblemDescription:
    effect = _("Calls on its locks, counters and queues fail.")
    titles = _("The store {name} is unreachable"), _("The store {name} rejects the login")
    return _server(titles, alias, effect, f"COORDINATION['STORES'][{alias!r}]", params)


def _broker(_subject: str, params: Params) -> ProblemDescription:
    effect = _("Celery's workers receive no tasks, so participants in workers do not run.")
    titles = _("The broker is unreachable"), _("The broker rejects the login")
    return _server(titles, "", effect, "CELERY_BROKER_URL", params)


def _server(
    titles: tuple[Text, Text], alias: str, effect: Text, setting: str, params: Params
) -> ProblemDescription:
    error = params.get("error", "")
    if not params.get("stops_work", True):
        effect = _("Work goes on without this server.")
    rejects_writes = is_write_rejection(error)
    if params.get("holds_heartbeats") and not rejects_writes:
        effect = _sentences(effect, _("The heartbeats of the processes cannot be read."))
    if is_login_failure(error):
        title, advice = titles[1], _("Correct the user and the password in {setting}.")
    elif rejects_writes:
        title = _("The store {name} rejects writes") if alias else _("The broker rejects writes")
        advice = _("Free memory or disk space on the server, or point {setting} at the primary.")
    else:
        title, advice = titles[0], _("Start the server, or correct its address in {setting}.")
    fix: Text = format_lazy(advice, setting=setting)
    if error:
        fix = _sentences(fix, format_lazy(_("The error was: {error}"), error=error))
    return ProblemDescription(format_lazy(title, name=alias), effect, fix, DOCTOR_COMMAND)


def _not_migrated(alias: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The database {name} is not migrated"), name=alias),
        _("Some of Concord's tables are missing, so no incidents are recorded or alerted."),
        _("Apply the migrations."),
        shlex.join(["python", "manage.py", "migrate", f"--database={alias}"]),
    )


_ROLE_TEXTS: Final = {
    Cause.PREPARE_WORKER_MISSING: (
        _("The prepare worker is not running"),
        _("Transactions with participants in workers abort at their deadline."),
    ),
    Cause.FINISH_WORKER_MISSING: (
        _("The finish worker is not running"),
        _("Decided transactions may stay unapplied, and keep their row locks."),
    ),
    Cause.CALL_WORKER_MISSING: (
        _("The call worker is not running"),
        _("Calls by task name and tasks that wait for a lock do not run."),
    ),
    Cause.SWEEPER_MISSING: (
        _("The sweeper is not running"),
        _("Work that a crash or a lost message interrupts is not finished."),
    ),
    Cause.OBSERVER_MISSING: (
        _("The observer is not running"),
        _("Nothing is audited, and the dashboard is not updated. Your data is not affected."),
    ),
    Cause.FLUSHER_MISSING: (
        _("The cache flusher is not running"),
        _("The changes of write-back caches do not reach the database."),
    ),
    Cause.TASK_WORKER_MISSING: (
        _("The task worker is not running"),
        _("Django's tasks wait in their queues."),
    ),
}


def _missing_role(cause: Cause) -> ProblemDescription:
    role = next(role for role, its_cause in ROLE_CAUSES.items() if its_cause is cause)
    fix = _("Start the process. If it should be running, restart it and read its log.")
    return ProblemDescription(*_ROLE_TEXTS[cause], fix, _concord("run", "--only", role))


def _all_processes(_subject: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        _("No background process is running"),
        _("Interrupted work is not recovered."),
        _("Start Concord's background processes, and keep them running."),
        _concord("run"),
    )


def _participant_worker(queue: str, _params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("No worker consumes the queue {name}"), name=queue),
        _("Transactions with a participant on that node wait, and abort at their deadline."),
        _("Start a worker in the project that has the participant."),
        _concord("worker", "--queues", queue),
    )


def _observer_missing(_subject: str, params: Params) -> ProblemDescription:
    description = _missing_role(Cause.OBSERVER_MISSING)
    return description._replace(effect=_sentences(_data_age(params), description.effect))


def _observer_lagging(_subject: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        _("The observer is behind"),
        _sentences(_data_age(params), _("Queues, caches and locks are not checked meanwhile.")),
        _("Wait for it to catch up. If it does not, read its log and give it more CPU."),
    )


def _data_age(params: Params) -> Text:
    if params.get("age_ms") is None:
        return _("The dashboard has no data yet.")
    seconds = params["age_ms"] // 1000
    if seconds < 120:
        count = seconds
        text = ngettext_lazy(
            "The data is {count} second old.", "The data is {count} seconds old.", count
        )
    elif seconds < 7200:
        count = seconds // 60
        text = ngettext_lazy(
            "The data is {count} minute old.", "The data is {count} minutes old.", count
        )
    else:
        count = seconds // 3600
        text = ngettext_lazy(
            "The data is {count} hour old.", "The data is {count} hours old.", count
        )
    return format_lazy(text, count=count)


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
        _concord("verify"),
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
        _("Restore the participant that has not voted, or abort the transaction."),
        _concord("resolve", _first_gid(params), "--explain"),
    )


def _stuck(_subject: str, params: Params) -> ProblemDescription:
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} transaction is stuck", "{count:,} transactions are stuck", count
    )
    return ProblemDescription(
        format_lazy(title, count=count),
        _("Unfinished branches keep their locks, and readers may see a partial result."),
        _("Find out what the transaction waits for and restore it. Recovery is then automatic."),
        _concord("resolve", _first_gid(params), "--explain"),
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
        _concord("resolve", _first_gid(params), "--acknowledge", "--reason", "..."),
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
        _concord("flush", alias, "--once"),
    )


def _waiting_messages(params: Params) -> Text:
    count = params.get("count", 1)
    text = ngettext_lazy("{count:,} message is waiting.", "{count:,} messages are waiting.", count)
    return format_lazy(text, count=count)


def _consumer_command(key: str) -> str:
    if is_task_queue(key):
        return _concord("run", "--only", "tasks")
    store, _space, name = key.partition(" ")
    return _concord("consume", name, "--using", store, "--handler", "HANDLER")


def _consumer_missing(key: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The queue {name} has no consumer"), name=_queue_name(key)),
        _waiting_messages(params),
        _("Start a consumer. If the messages are meant to wait, pause the queue."),
        _consumer_command(key),
    )


def _backlog(key: str, params: Params) -> ProblemDescription:
    name, effect = _queue_name(key), _waiting_messages(params)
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
    effect = ngettext_lazy(
        "{count:,} message has failed and is not retried.",
        "{count:,} messages have failed and are not retried.",
        count,
    )
    return ProblemDescription(
        format_lazy(title, name=_queue_name(key)),
        format_lazy(effect, count=count),
        _("Read their errors on the queue's page. Fix the cause, then redrive the dead letters."),
    )


_DESCRIBERS: Final[dict[Cause, Callable[[str, Params], ProblemDescription]]] = {
    Cause.DATABASE_UNREACHABLE: _database,
    Cause.BROKER_UNREACHABLE: _broker,
    Cause.STORE_UNREACHABLE: _store,
    Cause.NOT_MIGRATED: _not_migrated,
    Cause.ALL_PROCESSES_MISSING: _all_processes,
    Cause.PARTICIPANT_WORKER_MISSING: _participant_worker,
    Cause.OBSERVER_MISSING: _observer_missing,
    Cause.OBSERVER_LAGGING: _observer_lagging,
    Cause.CONSUMER_MISSING: _consumer_missing,
    Cause.VERDICT_VIOLATED: _violated,
    Cause.COMMITS_STOPPED: _commits_stopped,
    Cause.ABORTS_SPIKING: _aborts_spiking,
    Cause.IN_DOUBT: _in_doubt,
    Cause.STUCK: _stuck,
    Cause.HEURISTIC: _heuristic,
    Cause.DEADLOCK: _deadlock,
    Cause.CACHE_UNFLUSHED: _unflushed,
    Cause.BACKLOG: _backlog,
    Cause.DEAD_LETTERS: _dead_letters,
}
