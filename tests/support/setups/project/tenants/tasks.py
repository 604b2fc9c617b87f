"""A task that reports where it runs."""

from django.db import connection
from django_tasks import task


@task
def current_schema():
    return connection.schema_name
