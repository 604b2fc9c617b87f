"""A transaction that waits for its own task."""

from django.db import transaction

from tests.support.celery_outbox.comparison.journal import record
from tests.support.celery_outbox.comparison.steps import Phase, step, succeeds
from tests.support.celery_outbox.comparison.tasks import declare
from tests.support.waiting import DEADLINE_S, until

WAYS = {
    "get": lambda result: result.get(timeout=DEADLINE_S),
    "ready": lambda result: until(result.ready),
    "state": lambda result: until(lambda: result.state == "SUCCESS"),
}

awaited = declare("awaited")


@step(Phase.QUEUED)
def waiting_in_a_transaction():
    for way, wait in WAYS.items():
        with transaction.atomic():
            result = awaited.delay(1, key=f"awaited by {way}")
            wait(result)
            record("awaited", result.id)
    return {f"awaited by {way}": succeeds(1) for way in WAYS}
