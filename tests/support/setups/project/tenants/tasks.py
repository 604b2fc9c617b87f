"""A task that reports where it runs."""

from django.db import connection

from coordination.django_tasks.framework import task


@task
def current_schema():
    return connection.schema_name
