"""Stops atomic tasks in a transaction on MySQL that needs their rows, and prints how they end."""

import json
import secrets
import tempfile
from pathlib import Path

import django
from django.core.management import call_command
from django.db import connections, transaction

from tests.support.waiting import pass_time, until


def stop_export(name, log, *, is_saving, rolls_back):
    from django.contrib.auth.models import Group

    from coordination.django_tasks import stop
    from tests.support.django_tasks.cut_off_tasks import exporting, lines, release

    result = exporting.using(queue_name=name).enqueue(log, reports=not is_saving)
    until(lambda: "locked" in lines(log))
    with transaction.atomic():
        assert stop(result.id)
        if is_saving:
            release(log)
            pass_time(0.2)
        assert Group.objects.filter(name="export").update(name="export")
        transaction.set_rollback(rolls_back)
    release(log)
    until(lambda: result.refresh() or result.is_finished)
    return [result.status, *(error.exception_class.__name__ for error in result.errors)]


def main(folder):
    django.setup()
    from django.contrib.auth.models import Group

    from coordination.django_tasks.framework import task_backends
    from coordination.django_tasks.worker import run_worker
    from coordination.queues.client.consumer_options import ConsumerOptions
    from tests.support.queues import agents

    call_command("migrate", verbosity=0)
    Group.objects.create(name="export")
    name = secrets.token_hex(6)
    queues = {name: ConsumerOptions(atomic="default")}
    connections.close_all()
    worker = agents.start(folder / "log", lambda _: run_worker(task_backends["default"], queues))
    try:
        endings = [
            stop_export(name, str(folder / "working"), is_saving=False, rolls_back=False),
            stop_export(name, str(folder / "saving"), is_saving=True, rolls_back=False),
            stop_export(name, str(folder / "undone"), is_saving=False, rolls_back=True),
        ]
    finally:
        worker.kill()
    print(json.dumps(endings))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as path:
        main(Path(path))
