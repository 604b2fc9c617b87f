import django
from celery import shared_task

from shop.models import Step

if django.VERSION < (6, 0):
    from django_tasks import task
else:
    from django.tasks import task


@shared_task(name="shop.record_token", bind=True)
def record_token(self, scenario):
    Step.objects.create(scenario=scenario, name=self.request.headers["concord_token"])


@shared_task(name="shop.record")
def record(scenario, name):
    Step.objects.create(scenario=scenario, name=name)


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
def fail():
    raise ValueError("out of stock")
