"""A module that a worker of the previous release lacks."""

from coordination.django_tasks.framework import task
from tests.support.drills.switches import is_on

if is_on("old-release"):
    raise ModuleNotFoundError(f"No module named {__name__!r}", name=__name__)


@task(queue_name="unknown")
def reindex():
    pass
