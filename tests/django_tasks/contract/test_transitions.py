"""The SQL and the ORM both follow the table in `core.transitions`, from every state."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from coordination.django_tasks import batched_results, result_changes, results
from coordination.django_tasks.core.transitions import TRANSITIONS, TaskEvent, TaskState, allows
from coordination.django_tasks.message_body import serialize_call
from coordination.django_tasks.operator.states import listed_tasks
from coordination.django_tasks.row_states import state_of
from coordination.django_tasks.tables import TaskRow
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_bodies import add

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.cases(oldest="all"),
]

DAY = timedelta(days=1)
OF_ATTEMPT = [
    TaskEvent.HEARTBEAT,
    TaskEvent.FAIL,
    TaskEvent.FAIL_FINALLY,
    TaskEvent.POSTPONE,
    TaskEvent.STOP,
]


@pytest.fixture(params=["postgresql", "sqlite"])
def using(request, backend):
    return backend(request.getfixturevalue(f"{request.param}_queues")).database


def rows_in_every_state(using):
    """Replace the table's rows with one for each state, as release 0.4 writes them."""
    now = timezone.now()
    started = {"receipt": "1.a", "workers": ["w"], "started_at": now, "last_attempted_at": now}
    lost = started | {"status": "RUNNING", "heard_until": now - DAY}
    failed = {"status": "FAILED", "finished_at": now}

    def ended_by(name):
        path = f"coordination.django_tasks.errors.{name}"
        errors = [{"exception_class_path": path, "traceback": ""}]
        return failed | {"is_cancelled": True, "errors": errors}

    columns = {
        TaskState.WAITING: {},
        TaskState.RETRYING: started,
        TaskState.RUNNING: lost | {"heard_until": now + DAY},
        TaskState.LOST: lost,
        TaskState.LOST_FINALLY: lost | {"is_last": True},
        TaskState.FAILED: started | failed,
        TaskState.CANCELLED: ended_by("TaskCancelled"),
        TaskState.DISCARDED: ended_by("TaskDiscarded"),
        TaskState.SUCCESSFUL: started | {"status": "SUCCESSFUL", "finished_at": now},
    }
    rows = {state: results.new_row(state.name, serialize_call(add, [], {})) for state in TaskState}
    for state, row in rows.items():
        vars(row).update(columns[state])
    TaskRow.objects.using(using).all().delete()
    TaskRow.objects.using(using).bulk_create(rows.values())
    return rows


def with_orm(event, row, using):
    match event:
        case TaskEvent.START:
            results.start_attempt(row.pk, row.call, receipt="2.b", is_last=False, using=using)
        case TaskEvent.HEARTBEAT:
            results.renew_heartbeats({row.receipt: row.pk}, using=using)
        case TaskEvent.SUCCEED:
            results.succeed(row, 7, using=using)
        case TaskEvent.FAIL | TaskEvent.FAIL_FINALLY:
            results.fail(row, ValueError(), is_final=event is not TaskEvent.FAIL, using=using)
        case TaskEvent.POSTPONE:
            results.postpone(row, using=using)
        case TaskEvent.STOP:
            result_changes.end_stopped(row.pk, row.receipt, "why", has_run=True, using=using)
        case _:
            with transaction.atomic(using=using):
                locked = result_changes.lock([row.pk], event, using=using)
                if event in (TaskEvent.RETRY, TaskEvent.REDRIVE):
                    result_changes.reopen(locked, event, using=using)
                else:
                    result_changes.end(locked, event, "why", using=using)


def with_sql(event, row, using):
    match event:
        case TaskEvent.START:
            started = batched_results.start({row.pk: "2.b"}, is_last=False, using=using)
            assert bool(started) == (row.pk == "WAITING")
            if not started:
                with_orm(event, row, using)  # as the worker does
        case TaskEvent.HEARTBEAT:
            batched_results.renew_heartbeats({row.receipt: row.pk}, using=using)
        case TaskEvent.SUCCEED:
            call = batched_results.finish_with_settle(
                {row.pk: ("7", timezone.now().isoformat())}, {}
            )
            batched_results.finish_separately(call, using=using)
        case TaskEvent.POSTPONE:
            call = batched_results.finish_with_settle({}, {row.pk: row.receipt})
            batched_results.finish_separately(call, using=using)


def check(write, event, using, *, is_superseded=False):
    """Apply an event in every state. Return the rows, with times reduced to booleans."""
    written = []
    for state, row in rows_in_every_state(using).items():
        stored = TaskRow.objects.using(using).filter(pk=row.pk)
        before = stored.values().get()
        if is_superseded:
            row.receipt = "0.z"
        write(event, row, using)
        after = stored.values().get()
        if allows(state, event) and not is_superseded:
            assert after != before, (state, event)
            assert state_of(stored.get()) is TRANSITIONS[event].target, (state, event)
        else:
            assert after == before, (state, event)
        assert (after["finished_at"] is None) == (after["status"] in ("READY", "RUNNING"))
        times = [name for name in after if name.endswith(("_at", "_until", "call", "attempts"))]
        written.append(after | {column: bool(after[column]) for column in times})
    return written


@pytest.mark.cases(ci=1)
def test_orm_follows_the_table(using):
    for event in TaskEvent:
        check(with_orm, event, using)
    for event in OF_ATTEMPT:
        check(with_orm, event, using, is_superseded=True)


def test_sql_follows_the_table_and_writes_the_same_as_the_orm(database):
    using = database.database
    for event in (TaskEvent.START, TaskEvent.HEARTBEAT, TaskEvent.SUCCEED, TaskEvent.POSTPONE):
        assert check(with_sql, event, using) == check(with_orm, event, using)
        if event in OF_ATTEMPT:
            check(with_sql, event, using, is_superseded=True)


def test_readers_agree_on_every_state(using):
    assert all(state_of(row) is state for state, row in rows_in_every_state(using).items())
    shown = {row.pk: (row.state, add.get_result(row.pk).status) for row in listed_tasks(using)}
    assert shown == {
        "WAITING": ("waiting", "READY"),
        "RETRYING": ("retrying", "READY"),
        "RUNNING": ("running", "RUNNING"),
        "LOST": ("retrying", "READY"),
        "LOST_FINALLY": ("failed", "FAILED"),
        "FAILED": ("failed", "FAILED"),
        "CANCELLED": ("cancelled", "FAILED"),
        "DISCARDED": ("cancelled", "FAILED"),
        "SUCCESSFUL": ("successful", "SUCCESSFUL"),
    }
