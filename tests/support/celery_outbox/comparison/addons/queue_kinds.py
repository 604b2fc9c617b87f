"""Each of the site's special queues gets tasks, also while the worker has no database."""

from pathlib import Path

from tests.support.celery_outbox.comparison.journal import Journal
from tests.support.celery_outbox.comparison.sites import QUEUE_LIFETIME_S
from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import HAS_CONCORD, SITE, add
from tests.support.celery_outbox.comparison.workload import wait_for_end
from tests.support.waiting import pass_time, until

#: More than a length-limited queue and the worker's prefetch hold together.
TASKS = 10


def send_to_each_queue(label):
    """Send each task once the last has had its turn, so that plain Celery reaches no limit."""
    keys = []
    for queue in (name for addon in SITE.addons for name in addon.consumed):
        for number in range(TASKS):
            keys.append(f"{label} {queue} {number}")
            add.s(key=keys[-1]).apply_async(queue=queue)
            if not HAS_CONCORD or label == "calm":
                wait_for_end(keys[-1])
            elif queue == "limited":
                until(lambda: keys[-1] in Journal().keys_of("task_received"))
    return dict.fromkeys(keys, succeeds(0))


@step(Phase.ALONE)
def calm():
    return send_to_each_queue("calm")


@step(Phase.LONG)
def outage():
    """The test cuts the worker's route to its database while the file `cut` exists."""
    Path("cut").touch()
    until(Path("has been cut").exists)
    expected = send_to_each_queue("outage")
    pass_time(3 * QUEUE_LIFETIME_S)
    has_started = not expected.keys().isdisjoint(Journal().keys_of("start"))
    assert has_started is not HAS_CONCORD, "Only the outbox should have waited for the database."
    Path("cut").unlink()
    return expected
