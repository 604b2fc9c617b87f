"""Celery's purge cancels tasks, and one behind its back is held for an operator."""

import pytest
from kombu import Connection

from tests.support.celery_outbox.plugins import register_plugins
from tests.support.celery_outbox.site import APP
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.deadlines import GENEROUS_S
from tests.support.waiting import pass_time

pytestmark = ON_EACH_BROKER
SELECTION = """
from coordination.celery_outbox import row_changes
row_changes.{}(row_changes.messages("default").filter(queue={!r}))"""
IDLE_QUEUES = "idle,command,discarded"


def prepare(site):
    site.sweeper()
    worker = site.worker(IDLE_QUEUES).ready()
    site.wait(lambda: site.sql("SELECT 1 FROM concord_celery_worker"))
    worker.stop()


def operate(site, operation, queue):
    return site.call(SELECTION.format(operation, queue))


@overlapping
def test_raw_purge_is_held_until_it_is_sent_again(site):
    site.send("plain", "idle", "idle", copies=3)
    site.purge("idle")
    site.send("plain", "idle later", "idle")

    site.wait(lambda: site.hurry("idle") or site.rows("idle")["held"], "idle")
    assert site.rows("idle") == {"held": 3, "sent": 1}
    assert operate(site, "send_again", "idle") == 3
    site.worker("idle")

    assert site.settled("idle") == {"succeeded": 4}
    assert site.starts("idle") == 3


@overlapping
def test_purge_command_and_a_discard_cancel_tasks(site):
    site.send("plain", "command", "command", copies=3)
    register_plugins(site.folder)
    command = "-m", "celery", "--app", APP, "purge", "--force", "--queues=command"
    purge = site.start("purge", *command, path=site.folder)
    assert purge.popen.wait(GENEROUS_S) == 0, purge.log()
    site.send("plain", "discarded", "discarded")
    assert operate(site, "discard", "discarded") == 1

    worker = site.worker("command,discarded")

    site.wait(lambda: site.hurry("command") or not site.rows("command")["sent"], "command")
    assert site.rows("command", "state, reason") == {("discarded", "purged"): 3}
    site.wait(lambda: "Dropped" in worker.log())
    assert (site.starts("command"), site.starts("discarded")) == (0, 0)


@pytest.mark.soak
@overlapping
def test_no_part_of_a_raw_purge_comes_back_beside_a_worker(site):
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

    site.wait(lambda: site.rows("deleted")["held"] == 3, "deleted")
    assert operate(site, "send_again", "deleted") == 3
    assert site.settled("deleted") == {"succeeded": 4}
    assert site.starts("deleted") == 3


@overlapping
def test_queue_of_another_service_is_handed_over_and_never_resent(site):
    site.call("[app.send_task('theirs', queue='foreign').id for _ in range(3)]")
    assert site.purge("foreign") == 3

    site.wait(lambda: site.hurry("foreign") or not site.rows("foreign")["sent"])
    assert site.rows("foreign", "state, sends") == {("handed_over", 1): 3}
    assert site.depth("foreign") == 0
