"""A large purge is held for an operator, and a small one comes back."""

import pytest
from kombu import Connection

from coordination.celery_outbox.core.states import RESENDS_MAX
from coordination.celery_outbox.core.vanishing import PURGE_SIZE
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.waiting import pass_time

pytestmark = ON_EACH_BROKER
SELECTION = """
from coordination.celery_outbox import row_changes
row_changes.{}(row_changes.messages("default").filter(queue={!r}))"""
IDLE_QUEUES = "idle,small,discarded"


def prepare(site):
    site.sweeper()
    worker = site.worker(IDLE_QUEUES).ready()
    site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_worker"))
    worker.stop()


def operate(site, operation, queue):
    return site.call(SELECTION.format(operation, queue))


@overlapping
def test_large_purge_without_a_worker_is_held_until_it_is_sent_again(site):
    site.send("plain", "idle", "idle", copies=PURGE_SIZE + 1)
    site.purge("idle")
    site.send("plain", "idle later", "idle")

    site.wait(lambda: site.hurry("idle") or site.rows("idle")["held"], "idle")
    assert site.rows("idle") == {"held": PURGE_SIZE + 1, "sent": 1}
    assert operate(site, "send_again", "idle") == PURGE_SIZE + 1
    site.worker("idle")

    assert site.settled("idle") == {"succeeded": PURGE_SIZE + 2}
    assert site.starts("idle") == PURGE_SIZE + 1


@pytest.mark.soak
@overlapping
def test_small_purge_comes_back_but_a_discarded_message_does_not_run(site):
    site.send("plain", "small", "small", copies=PURGE_SIZE)
    site.purge("small")
    site.send("plain", "discarded", "discarded")
    assert operate(site, "discard", "discarded") == 1

    worker = site.worker("small,discarded")

    assert site.settled("small", "state, sends") == {("succeeded", 2): PURGE_SIZE}
    assert "Dropped" in worker.log()
    assert (site.starts("small"), site.starts("discarded")) == (PURGE_SIZE, 0)


@pytest.mark.soak
@overlapping
def test_no_part_of_a_large_purge_comes_back_beside_a_worker(site):
    site.worker("busy", prefetch=1).ready()
    site.send("late", "busy gate", "busy", gate="busy")
    site.wait(lambda: site.starts("busy gate"))
    site.send("plain", "busy", "busy", options="countdown=35")
    for _ in range(8):
        site.send("plain", "busy", "busy", copies=13)
        pass_time(1)
    assert site.purge("busy") == 105
    site.open_gate("busy")

    site.wait(lambda: site.rows("busy")["held"], "busy")
    held = 'row_changes.messages("default").filter(queue="busy", state="held")'
    site.call(f"from coordination.celery_outbox import row_changes\nrow_changes.discard({held})")

    rows = site.settled("busy")
    assert (rows["held"] + rows["discarded"], site.starts("busy")) == (105, 0)


@pytest.mark.soak
@overlapping
def test_deleted_queue_is_declared_again(site):
    site.worker("deleted", prefetch=1).ready()
    site.send("late", "deleted gate", "deleted", gate="deleted")
    site.wait(lambda: site.starts("deleted gate"))
    site.send("plain", "deleted", "deleted", copies=3)

    with Connection(site.broker.url) as connection:
        connection.default_channel.queue_declare("deleted", durable=True, auto_delete=False)
        if connection.transport.driver_type == "redis":
            connection.default_channel.client.delete("deleted", "_kombu.binding.deleted")
        else:
            connection.default_channel.queue_delete("deleted")
    site.open_gate("deleted")

    assert site.settled("deleted") == {"succeeded": 4}
    assert site.starts("deleted") == 3


@pytest.mark.soak
@overlapping
def test_message_that_keeps_vanishing_is_given_up(site):
    site.worker("sieve", prefetch=1).ready()
    site.send("late", "sieve gate", "sieve", gate="sieve")
    site.wait(lambda: site.starts("sieve gate"))
    task_id = site.send("plain", "sieve", "sieve")

    def is_lost():
        if site.purge("sieve") or site.rows("sieve", "is_suspect")[True]:
            hurry = "UPDATE concord_celery_message SET due_us = 0 WHERE task_id = %s AND state = %s"
            site.sql(hurry, task_id, "sent")
        return site.rows("sieve")["lost"]

    site.wait(is_lost, "sieve")
    assert site.rows("sieve", "error, sends")["MessageVanished", 1 + RESENDS_MAX] == 1


@overlapping
def test_queue_of_another_service_is_handed_over_and_never_resent(site):
    site.call("[app.send_task('theirs', queue='foreign').id for _ in range(3)]")
    assert site.purge("foreign") == 3

    site.wait(lambda: site.hurry("foreign") or not site.rows("foreign")["sent"])
    assert site.rows("foreign", "state, sends") == {("handed_over", 1): 3}
    assert site.depth("foreign") == 0
