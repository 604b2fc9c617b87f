from django.db import connections

from coordination import django_tasks
from coordination.django_tasks.framework import task


def record(kind, order, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute("INSERT INTO effect VALUES (%s, %s)", [kind, order])


@task
def send_receipt(order):
    record("receipt", order)


@task
def send_notice(name):
    record("notice", name)


@task
def tick():
    record("tick", "")


if hasattr(django_tasks, "periodic"):
    tick = django_tasks.periodic(every=1)(tick)
