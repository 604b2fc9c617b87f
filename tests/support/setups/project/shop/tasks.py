"""A task of Django's tasks framework."""

from coordination.django_tasks.framework import task


@task
def double(number):
    return 2 * number
