import threading
from pathlib import Path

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


if settings.HAS_TASK_OPTIONS:
    from coordination.django_tasks import report_progress, task_options

    UPGRADED = Path("upgraded")

    def hang_until_upgraded(scenario, name):
        if not UPGRADED.exists():
            report_progress(2, total=5, note="card 4111")
            threading.Event().wait()
        Step.objects.create(scenario=scenario, name=name)

    @task_options(unique="{scenario}:{name}")
    @task(queue_name="unique")
    def reindex(scenario, name):
        Step.objects.create(scenario=scenario, name=name)

    @task(queue_name="prefetched")
    def record_step(scenario, name):
        Step.objects.create(scenario=scenario, name=name)

    @task_options(backoff=0.01)
    @task(queue_name="killed", takes_context=True)
    def export(context, scenario, name):
        if context.attempt == 1:
            raise ValueError("out of stock")
        hang_until_upgraded(scenario, name)

    @task(queue_name="killed")
    @coordination.locked("{scenario}", on_busy="skip", ttl=900)
    def export_alone(scenario, name):
        hang_until_upgraded(scenario, name)


if settings.HAS_CELERY_OUTBOX:

    @shared_task(name="shop.saved_step")
    def saved_step(scenario, name):
        Step.objects.create(scenario=scenario, name=name)

    @shared_task(name="shop.step_once")
    @coordination.once
    def step_once(scenario, name):
        return Step.objects.create(scenario=scenario, name=name).name


if settings.HAS_FOLLOW_UPS:

    @task(queue_name="unique")
    def finish(scenario, succeeded, failed):
        name = f"{succeeded} succeeded, {failed} failed"
        return Step.objects.create(scenario=scenario, name=name).name

    @task(queue_name="unique")
    def report(result_id):
        (scenario,) = resize.get_result(result_id).args
        return Step.objects.create(scenario=scenario, name="reported").name

    @task_options(max_attempts=1, on_failure=report, expires=86_400)
    @task(queue_name="unique")
    def resize(scenario):
        raise ValueError("not an image")

    @task_options(expires=1)
    @task(queue_name="unique")
    def send_code(scenario, name):
        Step.objects.create(scenario=scenario, name=name)

    @periodic(every=100 * 365 * 86_400, name="eu", kwargs={"region": "eu"})
    @task
    def by_region(region): ...
