"""The lock of a task's dead attempt does not skip its retry."""

import pytest

from coordination.django_tasks import retry
from tests.support.databases import ALIASES
from tests.support.django_tasks.task_bodies import exclusive_after_crash
from tests.support.django_tasks.task_queues import finished

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("is_manual", [False, True])
def test_retry_after_a_crash_does_the_work(database, name, worker, tmp_path, is_manual):
    database.queue(name).redeclare(max_attempts=1 if is_manual else 2)
    worker(database, pool="processes")
    result = exclusive_after_crash.using(queue_name=name).enqueue(name, str(tmp_path / "began"))
    if is_manual:
        assert retry(finished(result).id)

    assert finished(result).return_value == "done"
