"""Topic exchanges, quorum queues and native delayed delivery get the outbox's guarantees."""

import pytest
from kombu import Connection, Exchange, Queue

from tests.support.celery_outbox.site import BROKERS, celery_site

DELAY_LEVELS = [f"celery_delayed_{level}" for level in range(28)]
COUNTS = "state, sends, starts"


def on_topic(**arguments):
    """Return the settings of a site whose only queue, `celery`, is bound to a topic exchange."""
    queue = {"exchange": "tasks", "exchange_type": "topic", "routing_key": "task.#"}
    return {"QUEUES": {"celery": queue | {"queue_arguments": arguments}}}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("broker", BROKERS)
def test_queue_that_the_caller_does_not_know_runs_its_copy(request, broker):
    with celery_site(request, broker) as site:
        with Connection(site.broker.url) as connection:
            Queue("audit", Exchange("tasks", "topic"), "#")(connection.default_channel).declare()
        workers = [site.worker(queue, **on_topic()) for queue in ("celery", "audit")]
        for worker in workers:
            worker.ready()

        site.caller(**on_topic())("plain.apply_async(['audited'], routing_key='task.pay').id")

        assert site.settled("celery", COUNTS) == {("succeeded", 1, 1): 1}
        site.wait(lambda: site.effects("audited") == 2 or any(map(has_dropped_a_copy, workers)))
        assert site.effects("audited") == 2


def has_dropped_a_copy(worker):
    return "Dropped a second copy" in worker.log()


def test_delayed_task_comes_back_without_the_delay_queues(request):
    settings = on_topic(**{"x-queue-type": "quorum"})
    with celery_site(request, "rabbitmq") as site:
        site.sweeper(**settings)
        site.worker("celery", **settings).ready()
        call = site.caller(**settings)

        # Its retry names the last exchange of the delay, and the delayed routing key.
        call("steps['plain'].apply_async(['delayed', 'retry'], countdown=2).id")
        site.wait(lambda: site.effects("delayed second"))
        assert site.settled("celery", COUNTS) == {("retried", 1, 1): 1, ("succeeded", 1, 1): 1}

        site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_broker"))
        with Connection(site.broker.url) as connection:
            channel = connection.default_channel
            channel.exchange_delete("celery_delayed_delivery")  # so the message cannot arrive
            call("plain.apply_async(['lost'], countdown=4).id")
            for name in DELAY_LEVELS:
                channel.queue_delete(name)
                channel.exchange_delete(name)
        site.broker.flush([])

        assert site.settled("celery", COUNTS)["succeeded", 2, 1] == 1
        assert site.starts("lost") == 1
