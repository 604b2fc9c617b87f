"""Tasks for schedules with arguments."""

from coordination import locked
from coordination.django_tasks.framework import task

failing_regions: set[str] = set()


@task
def report(region="all"):
    if region in failing_regions:
        raise ConnectionError
    return region


@task
@locked("report:{region}", pass_as="held")
def locked_report(region, held):
    return region
