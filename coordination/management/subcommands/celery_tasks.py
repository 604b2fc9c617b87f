"""List the unsuccessful, waiting or resent tasks of CELERY_OUTBOX, or resend or discard them."""

import sys
from argparse import ArgumentParser
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from django.core.management.base import CommandError
from django.db.models import Count, Q

from coordination.base.admin.reasons import require_reason
from coordination.base.admin.task_actions import BulkOutcome
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.operator.databases import in_each
from coordination.celery_outbox.operator.interventions import AUDIT_OBJECT, change_messages
from coordination.celery_outbox.operator.listing import repeated_pages
from coordination.celery_outbox.operator.row_texts import read_texts
from coordination.celery_outbox.operator.shown_states import in_states
from coordination.celery_outbox.row_changes import messages
from coordination.connections.django_db.connecting import one_line
from coordination.exceptions import InvalidArgument
from coordination.kernel.timestamps import from_us
from coordination.management.command_origin import command_origin
from coordination.management.output import (
    add_json_argument,
    table_lines,
    write_progress,
    write_report,
)
from coordination.security.audit.actions import Action
from coordination.security.audit.api import record_refusal, system_user

_STATES: Final = {
    "lost": (CeleryState.LOST,),
    "held": (CeleryState.HELD,),
    "failed": (CeleryState.FAILED,),
    "waiting": (CeleryState.SAVED, CeleryState.SENT),
}
_FILTERS: Final = ("queue", "task", "task_id")
_COLUMNS: Final = ("database", "state", "queue", "task", "error")
_RESENT_COLUMNS: Final = (
    "database",
    "created",
    "state",
    "task",
    "id",
    "sends",
    "starts",
    "arguments",
)
_PROBLEMS: Final = (CeleryState.LOST, CeleryState.HELD, CeleryState.FAILED)


@dataclass(slots=True)
class _MatchingTasks:
    """The ids of the matching rows by database, and their number for each value of `_COLUMNS`."""

    ids: dict[str, list[str]] = field(default_factory=dict)
    counts: Counter[tuple[str, ...]] = field(default_factory=Counter)


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.epilog = (
        "It covers every database. Without an action, the exit status is 1 if it lists a lost, "
        "held or failed task."
    )
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--send-again",
        dest="action",
        action="store_const",
        const=Action.RESEND_CELERY_TASK,
        help="Make the sweeper send the tasks again. A failed or lost task may have done part of "
        "its work. A chord that has already failed stays failed.",
    )
    actions.add_argument(
        "--discard",
        dest="action",
        action="store_const",
        const=Action.DISCARD_CELERY_TASK,
        help="Delete the tasks' arguments. They never run, even if the broker still has them, "
        "and end as after Celery's `revoke()`.",
    )
    actions.add_argument(
        "--resent",
        action="store_true",
        help="List each task that was sent again or started twice, with its masked arguments. "
        "Without `--state`, it covers every state.",
    )
    parser.add_argument(
        "--state",
        choices=list(_STATES),
        action="append",
        help="Only tasks in this state. Can be repeated (default: `lost` and `held`). `waiting` "
        "covers those that are saved or sent, also with a countdown.",
    )
    parser.add_argument("--queue", metavar="NAME", help="Only the tasks of this Celery queue.")
    parser.add_argument("--task", metavar="NAME", help="Only the tasks with this name.")
    parser.add_argument("--id", dest="task_id", metavar="ID", help="Only the task with this id.")
    parser.add_argument(
        "--reason", default="", help="Reason to record in the audit log (at least ten characters)."
    )
    parser.add_argument("--no-input", action="store_true", help="Do not ask for confirmation.")
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """List the matching tasks, and apply the action to exactly those."""
    names = options["state"] or ["lost", "held"]
    states = list(dict.fromkeys(state for name in names for state in _STATES[name]))
    filters = {key: options[key] for key in _FILTERS if options[key] is not None}
    if options["resent"]:
        condition = Q(**filters) & (in_states(states) if options["state"] else Q())
        return _list_resent(condition, options)
    with command_origin():
        if options["action"]:
            _check_action(options, names, filters)
        tasks = _MatchingTasks()
        condition = Q(state__in=states, **filters)
        errors = in_each(partial(_find, tasks, condition, with_ids=bool(options["action"]))).errors
        report = _report(_groups(tasks), errors)
        outcome = None
        if options["action"]:
            write_progress(options, *_group_lines(report))  # before the operator confirms
            outcome = _apply(options, tasks, states, filters)
    if outcome is not None:
        report |= {"changed": len(outcome.changed), "skipped": outcome.skipped}
    as_lines = partial(_outcome_lines, options["action"]) if options["action"] else _group_lines
    write_report(options, report, as_lines)
    if outcome is not None and outcome.error is not None:
        raise CommandError(f"{outcome.error} Run the command again.", returncode=2)
    _require_all_databases(errors)
    has_problem = any(state in _PROBLEMS for _using, state, *_rest in tasks.counts)
    return int(has_problem and not options["action"])


def _require_all_databases(errors: Mapping[str, Exception]) -> None:
    if errors:
        failures = " ".join(f"{using!r}: {one_line(error)}" for using, error in errors.items())
        raise CommandError(f"The tasks of a database are left out. {failures}", returncode=2)


def _list_resent(condition: Q, options: Mapping[str, Any]) -> int:
    results = in_each(partial(_find_resent, condition))
    tasks = [task for found in results.found.values() for task in found]
    write_report(options, _report(tasks, results.errors), _resent_lines)
    _require_all_databases(results.errors)
    return int(any(task["state"] in _PROBLEMS for task in tasks))


def _find_resent(condition: Q, using: str) -> list[dict[str, Any]]:
    tasks = []
    for page in repeated_pages(messages(using).filter(condition)):
        texts = read_texts([row.pk for row in page], using=using)
        tasks += [
            {
                "database": using,
                "created": from_us(row.created_us).isoformat(timespec="seconds"),
                "state": row.state,
                "queue": row.queue,
                "task": row.task,
                "id": row.task_id,
                "sends": row.sends,
                "starts": row.starts,
                "reason": row.reason,
                "arguments": texts[row.pk].arguments,
            }
            for row in page
            if row.pk in texts  # or it was pruned meanwhile
        ]
    return tasks


def _check_action(
    options: Mapping[str, Any], names: Sequence[str], filters: Mapping[str, str]
) -> None:
    try:
        if "waiting" in names and options["action"] is Action.RESEND_CELERY_TASK:
            raise InvalidArgument(
                "--state waiting cannot be sent again, because it is on its way. Use lost, held "
                "or failed."
            )
        if "waiting" in names and not filters:
            raise InvalidArgument(
                "--state waiting would empty every queue. Add --queue, --task or --id."
            )
        require_reason(options["reason"])
    except InvalidArgument as error:
        record_refusal(options["action"], object=AUDIT_OBJECT, cause=error, **_audit(options))
        raise CommandError(str(error)) from error


def _audit(options: Mapping[str, Any]) -> dict[str, Any]:
    name = options["task_id"] or options["task"] or options["queue"] or "all queues"
    return {"name": name, "actor": system_user(), "reason": options["reason"]}


def _find(tasks: _MatchingTasks, condition: Q, using: str, *, with_ids: bool) -> None:
    rows = messages(using).filter(condition)
    groups = list(rows.values_list(*_COLUMNS[1:]).annotate(count=Count("*")))
    if groups and with_ids:
        tasks.ids[using] = list(rows.values_list("pk", flat=True))
    for *group, count in groups:
        tasks.counts[using, *group] = count


def _apply(
    options: Mapping[str, Any],
    tasks: _MatchingTasks,
    states: Sequence[str],
    filters: Mapping[str, str],
) -> BulkOutcome | None:
    if not tasks.ids:
        return None
    if not options["no_input"]:
        _confirm(options["action"], sum(map(len, tasks.ids.values())))
    before = {"states": states, **filters}
    return change_messages(
        options["action"], tasks.ids, states=states, before=before, **_audit(options)
    )


def _confirm(action: Action, count: int) -> None:
    if not sys.stdin.isatty():
        raise CommandError("There is no terminal on which to confirm. Add --no-input.")
    verb = "Discard" if action is Action.DISCARD_CELERY_TASK else "Send again"
    sys.stderr.write(f"{verb}: {_count(count)}. Type 'yes' to continue: ")
    sys.stderr.flush()
    if sys.stdin.readline().strip() != "yes":
        raise CommandError("Nothing was changed.")


def _count(count: int) -> str:
    return f"{count:,} task{'' if count == 1 else 's'}"


def _groups(tasks: _MatchingTasks) -> list[dict[str, Any]]:
    return [
        dict(zip(_COLUMNS, group, strict=True), count=count)
        for group, count in sorted(tasks.counts.items())
    ]


def _report(tasks: list[dict[str, Any]], errors: Mapping[str, Exception]) -> dict[str, Any]:
    return {"tasks": tasks, "changed": 0, "unreadable_databases": list(errors)}


def _group_lines(report: Mapping[str, Any]) -> list[str]:
    if not report["tasks"]:
        return ["No task matches. Without --state, only lost and held tasks do."]
    groups = [group | {"count": f"{group['count']:,}"} for group in report["tasks"]]
    return _table(("count", *_COLUMNS), groups)


def _resent_lines(report: Mapping[str, Any]) -> list[str]:
    tasks = [task | {"arguments": task["arguments"] or "-"} for task in report["tasks"]]
    return _table(_RESENT_COLUMNS, tasks)


def _table(columns: Sequence[str], rows: Sequence[Mapping[str, Any]]) -> list[str]:
    if not rows:
        return ["No task matches."]
    return table_lines([columns, *([str(row[column]) for column in columns] for row in rows)])


def _outcome_lines(action: Action, report: Mapping[str, Any]) -> list[str]:
    if not report["tasks"]:
        return []
    count, skipped = _count(report["changed"]), report.get("skipped")
    text = f"The sweeper will send {count} again."
    if action is Action.DISCARD_CELERY_TASK:
        text = f"Discarded {count}."
    if skipped:
        text += f" Skipped {_count(skipped)} whose state has changed, or without arguments."
    if skipped and action is Action.RESEND_CELERY_TASK:
        text += (
            " Without ENCRYPTION, a task whose call has a secret loses its arguments when it fails "
            "or is lost, and cannot be sent again."
        )
    return [text]
