"""Celery's two ways to purge a queue."""

import subprocess
import sys
from pathlib import Path

from tests.support.celery_outbox.comparison import tasks
from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import HAS_CONCORD, add, app
from tests.support.celery_outbox.comparison.workload import (
    NEVER_RUNS,
    not_consuming,
    wait_for_depth,
    wait_for_end,
)
from tests.support.celery_outbox.plugins import register_plugins

QUEUE = "purged"


def purge_by_command():
    if HAS_CONCORD:
        register_plugins(Path())
    command = "-m", "celery", "--app", tasks.__name__, "purge", "--force", f"--queues={QUEUE}"
    subprocess.run([sys.executable, *command], check=True)


def purged_by(name, purge):
    keys = [f"purged by {name} {number}" for number in range(3)]
    with not_consuming(QUEUE):
        for key in keys:
            add.s(key=key).apply_async(queue=QUEUE)
        wait_for_depth(QUEUE, len(keys))
        purge()
        wait_for_depth(QUEUE, 0)
    add.s(key=f"after {name}").apply_async(queue=QUEUE)
    wait_for_end(f"after {name}")
    return dict.fromkeys(keys, NEVER_RUNS) | {f"after {name}": succeeds(0)}


@step(Phase.ALONE)
def purges():
    return purged_by("the command", purge_by_command) | purged_by("control", app.control.purge)
