"""Unique tasks. Run as a program, this joins one whose result is in MySQL."""

import json
import secrets

import django
from django.apps import apps
from django.core.management import call_command
from django.db import transaction

if __name__ == "__main__":
    django.setup()

from coordination import Postpone
from coordination.django_tasks import task_options
from coordination.django_tasks.framework import task
from tests.support.waiting import pass_time


@task_options(unique="index:{key}", max_attempts=1)
@task
def index(key, seconds=0):
    """Return the names of the groups that begin with `key`."""
    groups = apps.get_model("auth.Group").objects.filter(name__startswith=str(key))
    names = sorted(groups.values_list("name", flat=True))
    pass_time(seconds)
    return names


@task_options(unique="index:{key}")
@task
def same_template(key):
    return key


@task_options(unique="postponed:{key}", backoff=lambda *_: 0)
@task(takes_context=True)
def postponed(context, key, delay=3600, *, fails_first=False):
    if fails_first and context.attempt == 1:
        raise ValueError(key)
    raise Postpone(delay)


@task_options(unique="order:{order[id]}")
@task(takes_context=True)
def ship(context, order):
    return order


def main():
    from coordination.django_tasks.unique import enqueuing
    from tests.support.django_tasks import unique_tasks
    from tests.support.django_tasks.task_queues import attempt_next, finished
    from tests.support.threads import at_once

    enqueuing.RIVAL_WAIT_S = 30
    call_command("migrate", verbosity=0)
    name = secrets.token_hex(6)
    unique = unique_tasks.index.using(queue_name=name)
    backend = unique.get_backend()
    simultaneous = at_once(*[lambda: unique.enqueue("a")] * 4)
    first = simultaneous[0]
    with transaction.atomic():
        apps.get_model("auth.Group").objects.create(name="a1")
        second = unique.enqueue("a")
        at_once(lambda: attempt_next(backend, name))
    is_joined = unique.enqueue("a").id == second.id
    attempt_next(backend, name)
    values = [finished(result).return_value for result in (first, second)]
    print(json.dumps([len({result.id for result in simultaneous}), is_joined, values]))


if __name__ == "__main__":
    main()
