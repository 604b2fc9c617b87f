import django

from tests.support.random_workload.models import Fact

if django.VERSION < (6, 0):
    from django_tasks import task
else:
    from django.tasks import task


@task(takes_context=True)
def work(context, fails_once):
    Fact.objects.create(kind="ran", name=context.task_result.id)
    if fails_once and context.attempt == 1:
        raise ValueError("the first attempt fails")
