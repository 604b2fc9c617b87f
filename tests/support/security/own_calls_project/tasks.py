"""The Celery tasks of a project that has no SIGNING."""

import os

from celery import current_app, shared_task, signature


@shared_task
def echo(value):
    return value


@shared_task(bind=True)
def retry_once(self, value):
    if not self.request.retries:
        raise self.retry(countdown=0)
    return value


@shared_task(bind=True)
def replace_with_echo(self, value):
    return self.replace(echo.s(value))


@shared_task(bind=True)
def replace_with_add(self, name):
    return self.replace(signature("coordination.counter.add", [name]))


@shared_task
def add_by_name(name):
    current_app.send_task("coordination.counter.add", [name])


@shared_task
def fail():
    raise ValueError("on purpose")


@shared_task
def crash():
    os._exit(1)
