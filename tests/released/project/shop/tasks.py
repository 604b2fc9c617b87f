import django
from celery import shared_task
from django.conf import settings

import coordination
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


@task
def postpone(delay):
    raise coordination.Postpone(delay)


if settings.HAS_TASK_CONTROL:
    from coordination.django_tasks import periodic

    @task(queue_name="cancelled")
    def remind(scenario, name):
        Step.objects.create(scenario=scenario, name=name)

    # These are so rare that no run becomes due during a test.
    @periodic(cron="0 4 29 2 *", timezone="Europe/Berlin")
    @task
    def by_cron(): ...

    @periodic(every=100 * 365 * 86_400)
    @task
    def by_interval(): ...

    @periodic(every=100 * 365 * 86_400)
    @task
    def paused(): ...
