"""Tasks that report where they run."""

from django.db import connection

from coordination.django_tasks import task_options
from coordination.django_tasks.framework import task


@task
def current_schema():
    return connection.schema_name


@task
def follow_up(**_):
    return connection.schema_name


@task_options(max_attempts=1, on_failure=follow_up)
@task
def broken():
    raise ValueError
