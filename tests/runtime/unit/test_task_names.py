"""The name of the running task, as a lock's default owner has it."""

from celery import Celery

from coordination.kernel.names import validate_name
from coordination.runtime.task_names import current_task_name, running_task


def test_the_name_ends_with_its_task():
    with running_task("shop.tasks.sync"):
        assert current_task_name() == "shop.tasks.sync"
    assert current_task_name() == ""


def test_a_celery_task_with_any_name_gives_a_valid_label():
    app = Celery(set_as_current=False, fixups=[])
    task = app.task(name="ü\n{" * 200 + "sync", shared=False)(current_task_name)
    assert validate_name(task()).endswith("_sync")
