"""Runs a group whose results are in MySQL, and prints what has followed its parts."""

import json
import secrets

import django
import pytest
from django.core.management import call_command


def main():
    django.setup()
    from coordination.django_tasks import enqueue_many, expiry, retry, task_options
    from tests.support.django_tasks.follow_up_tasks import FollowUps, part, sweep
    from tests.support.django_tasks.task_queues import attempt_next

    call_command("migrate", "coordination", verbosity=0)
    name = secrets.token_hex(6)
    after = FollowUps(name)
    declare = task_options(max_attempts=1, on_failure=after.report, expires=600)
    task = declare(part.using(queue_name=name))
    backend = task.get_backend()

    _, failed, _ = enqueue_many(task, [("return",), ("raise",), ("return",)], then=after.finish)
    attempt_next(backend, name, count=2)
    later_ms = expiry.now_ms() + 601_000
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiry, "now_ms", lambda: later_ms)
        sweep(backend)
    assert retry(failed.id)
    attempt_next(backend, name)
    sweep(backend)

    def describe(kwargs):
        if "result_id" not in kwargs:
            return kwargs
        return task.get_result(kwargs["result_id"]).errors[-1].exception_class.__name__

    print(json.dumps([describe(kwargs) for kwargs in after.arguments()]))


if __name__ == "__main__":
    main()
