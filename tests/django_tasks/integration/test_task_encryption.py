"""A task's arguments, return value and tracebacks are encrypted, and bound to its id."""

import logging

import pytest

from coordination import DecryptionFailed
from coordination.django_tasks import reencryption, results
from coordination.django_tasks.row_encryption import decrypt_for_display
from coordination.django_tasks.tables import TaskRow
from coordination.security.encryption import JSON_MARKER
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_bodies import echo, third_time
from tests.support.django_tasks.task_queues import run_all_tasks
from tests.support.queues.encryption import MARKER, scan_all, use_keys

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.mark.parametrize("key_ids", [(), ("a",)], ids=["off", "on"])
def test_rows_and_logs_hold_clear_values_only_without_keys(
    settings, database, name, caplog, key_ids
):
    use_keys(settings, *key_ids)
    q = database.queue(name)
    q.redeclare(max_attempts=1)
    value = {JSON_MARKER: MARKER}
    succeeded = echo.using(queue_name=name).enqueue(value=value)
    failed = third_time.using(queue_name=name).enqueue(MARKER)

    with caplog.at_level(logging.DEBUG):
        run_all_tasks(database, q)

    assert str(list(TaskRow.objects.values())).count(MARKER) == (0 if key_ids else 4)
    assert (MARKER in caplog.text) == (not key_ids)
    succeeded, failed = echo.get_result(succeeded.id), third_time.get_result(failed.id)
    assert (succeeded.kwargs, succeeded.return_value) == ({"value": value}, value)
    assert f"ValueError: {MARKER}" in failed.errors[0].traceback


def test_value_of_another_task_does_not_open(settings, database, name):
    use_keys(settings, "a")
    first, second = (echo.using(queue_name=name).enqueue(each) for each in (1, 2))
    TaskRow.objects.filter(pk=second.id).update(call=TaskRow.objects.get(pk=first.id).call)

    with pytest.raises(DecryptionFailed):
        second.refresh()
    row = TaskRow.objects.get(pk=second.id)
    decrypt_for_display(row)
    assert row.call["args"].startswith("[encrypted]")


def test_task_runs_after_its_key_is_restored(settings, database, name):
    use_keys(settings, "a")
    result = echo.using(queue_name=name).enqueue(1)
    use_keys(settings, "b")
    with pytest.raises(DecryptionFailed):
        database.queue(name).reserve()

    use_keys(settings, "b", "a")
    run_all_tasks(database, database.queue(name))

    assert echo.get_result(result.id).return_value == 1


@pytest.mark.parametrize("old", [(), ("a",)], ids=["clear", "old key"])
def test_results_open_without_the_old_key_after_reencryption(settings, database, name, old):
    use_keys(settings, *old)
    result = third_time.using(queue_name=name).enqueue(MARKER)
    run_all_tasks(database, database.queue(name))
    use_keys(settings, "b", "a")
    own = [each for each in reencryption.locations() if each.name.endswith("database default")]

    assert scan_all(own, rewrite=False).by_key == {old[0] if old else None: 5}
    assert scan_all(own, rewrite=True).by_key == {"b": 5}

    use_keys(settings, "b")
    result = third_time.get_result(result.id)
    assert (result.args, result.return_value) == ([MARKER], 3)
    assert [MARKER in each.traceback for each in result.errors] == [True, True]


def test_running_worker_does_not_bring_back_the_old_key(settings, database, name):
    use_keys(settings, "a")
    result = echo.using(queue_name=name).enqueue(1)
    row = TaskRow.objects.get(pk=result.id)
    results.fail(row, ValueError("first"), is_final=False, using="default")
    row = TaskRow.objects.get(pk=result.id)
    use_keys(settings, "b", "a")
    own = [each for each in reencryption.locations() if each.name.endswith("database default")]
    scan_all(own, rewrite=True)

    results.fail(row, ValueError("second"), is_final=False, using="default")

    assert set(scan_all(own, rewrite=False).by_key) == {"b"}
