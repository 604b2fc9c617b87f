"""Django tasks with options of their own."""

from coordination.django_tasks import task_options
from coordination.django_tasks.framework import task
from coordination.testing.child_processes import die
from tests.support.waiting import pass_time


@task_options(max_attempts=4, backoff=0.01)
@task
def patient():
    raise ConnectionError


@task_options(max_attempts=1)
@task
def hasty(*, fails=True):
    if fails:
        raise ConnectionError


@task_options(max_attempts=9, backoff=0, retry_on=ConnectionError)
@task(takes_context=True)
def choosy(context):
    raise ConnectionError if context.attempt == 1 else KeyError


@task_options(max_attempts=2, backoff=lambda _, error: 1 / error.args[0] or "soon")
@task
def miscalculating(divisor):
    raise ConnectionError(float(divisor))


@task_options(timeout=0.2, retry_on=ConnectionError)
@task
def overrunning(seconds):
    pass_time(seconds)


@task_options(timeout=600)
@task
def lengthy(seconds):
    pass_time(seconds)


@task_options(max_attempts=1)
@task
def deadly_once():
    die()


@task_options(max_attempts=2, backoff=0, retry_on=ConnectionError)
@task
def deadly_twice():
    die()
