"""An operator sends failed tasks again and discards waiting ones, beside real workers."""

from contextlib import suppress

import pytest
from celery import Celery

from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping

pytestmark = ON_EACH_BROKER

OPERATE = """
from coordination.celery_outbox import row_changes
row_changes.{}(row_changes.messages("default").filter(task_id={!r}))"""
FAILURES = """
from coordination.celery_outbox import row_changes
from coordination.celery_outbox.operator import arguments, failures
rows = row_changes.messages("default").filter(task_id={!r}).order_by("created_us")
readers = failures.error_line_of, failures.shown_traceback, arguments.masked_line
[[read(row) for read in readers] for row in rows]"""


def prepare(site):
    site.sweeper()
    site.worker("celery,chain,chord,committed,hidden,discarded", slots=4).ready()


def operate(site, operation, task_id):
    assert site.call(OPERATE.format(operation, task_id)) == 1


def state(site, task_id):
    return site.call(f"app.AsyncResult({task_id!r}).state")


@pytest.mark.guarantee(name="celery-repairs")
@overlapping
def test_failed_task_starts_over_under_its_id_and_its_chain_goes_on(site):
    site.call("""
        first = broken.si("chain").set(task_id="first", queue="chain", expires=600)
        first.link_error(errback.si("chain errback").set(queue="chain"))
        (first | plain.si("second").set(task_id="second", queue="chain")).delay().id
    """)
    site.wait(lambda: site.rows("chain")["failed"], "chain")
    (retried, failed) = site.call(FAILURES.format("first"))
    assert [retried[0], failed[0]] == ["LookupError: chain is not repaired"] * 2
    assert ("in look_up" in retried[1], "in look_up" in failed[1]) == (True, True)
    assert "celery/app" not in failed[1]
    assert (retried[2], failed[2]) == (None, '"chain"')

    operate(site, "send_again", "first")
    site.wait(lambda: site.starts("chain errback") == 2 and site.rows("chain")["failed"], "chain")
    assert (site.noted("try chain"), site.starts("second")) == (4, 0)
    site.open_gate("chain repaired")
    operate(site, "send_again", "first")

    site.wait(lambda: state(site, "second") == "SUCCESS", "chain")
    assert site.settled("chain") == {"retried": 4, "succeeded": 4}
    assert (state(site, "first"), site.effects("chain"), site.effects("second")) == (
        "SUCCESS",
        1,
        1,
    )


@overlapping
def test_failed_part_is_not_counted_twice_by_its_chord(site):
    site.call("""
        def on(task, key, **kwargs):
            return task.si(key, **kwargs).set(task_id=key, queue="chord")
        body = on(plain, "body").on_error(errback.si("chord errback").set(queue="chord"))
        celery.chord([on(broken, "part"), on(plain, "slow part", gate="chord")], body).delay().id
    """)
    site.wait(lambda: site.rows("chord")["failed"], "chord")
    site.open_gate("part repaired")
    operate(site, "send_again", "part")
    site.wait(lambda: state(site, "part") == "SUCCESS" and site.rows("chord")["succeeded"], "chord")
    assert (state(site, "body"), site.noted("ran part in a chord")) == ("PENDING", 0)
    site.open_gate("chord")

    site.wait(lambda: site.starts("chord errback"), "chord")
    site.settled("chord")
    assert (state(site, "body"), site.starts("body"), site.starts("chord errback")) == (
        "FAILURE",
        0,
        1,
    )


@overlapping
def test_once_task_that_has_committed_repeats_no_write_and_loses_its_failed_result(site):
    task_id = site.send("failing_after_commit", "committed", "committed")
    site.wait(lambda: site.rows("committed")["failed"], "committed")
    outlasts = (
        "SELECT 1 FROM concord_inbox WHERE forget_at BETWEEN now() + '8 days' AND now() + '99 days'"
    )
    site.wait(lambda: site.sql(outlasts))
    assert state(site, task_id) == "FAILURE"

    site.open_gate("committed repaired")
    operate(site, "send_again", task_id)

    assert site.settled("committed") == {"retried": 1, "succeeded": 1}
    assert (site.effects("committed"), state(site, task_id)) == (
        1,
        "PENDING",
    )  # it stores no result


@overlapping
def test_what_argsrepr_hides_stays_hidden_in_retries_and_errors(site):
    task_id = site.send("broken", "code-83155", "hidden", options="argsrepr='(***)'")
    site.wait(lambda: site.rows("hidden")["failed"], "hidden")

    shown = site.call(FAILURES.format(task_id))

    assert "83155" not in str(shown)
    assert (shown[1][0], shown[1][2]) == ("LookupError: [redacted] is not repaired", "(***)")


@overlapping
def test_discard_of_a_task_that_no_worker_has_reaches_celerys_events(site):
    task_id, events = site.send("plain", "unheard", "idle.events"), []
    with (
        Celery(broker=site.broker.url, set_as_current=False) as app,
        app.connection() as connection,
    ):
        receiver = app.events.Receiver(connection, handlers={"task-revoked": events.append})

        def receive():
            with suppress(TimeoutError):
                listening.drain_events(timeout=0.2)
            return task_id in (event["uuid"] for event in events)

        with receiver.Consumer() as (listening, _, _):
            receive()  # Redis subscribes only now
            operate(site, "discard", task_id)

            site.wait(receive)


@pytest.mark.guarantee(name="celery-repairs")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize("has_copy", [True, False])
@overlapping
def test_discard_ends_a_task_and_fails_its_chord(site, has_copy):
    name = f"discarded {has_copy}"
    queue = f"idle.{has_copy}"
    site.call(f"""
        def on(task, key, queue):
            return task.si({name!r} + key).set(task_id={name!r} + key, queue=queue)
        body = on(plain, " body", "discarded").on_error(on(errback, " errback", "discarded"))
        celery.chord([on(plain, " other", "discarded"), on(plain, "", {queue!r})], body).delay().id
    """)
    if not has_copy:
        assert site.purge(queue) == 1

    operate(site, "discard", name)
    site.wait(lambda: state(site, name) == "REVOKED")
    site.call(f"app.control.add_consumer({queue!r})")

    site.wait(lambda: site.starts(f"{name} errback") and not site.depth(queue))
    site.wait(lambda: state(site, f"{name} body") == "FAILURE")
    assert [site.starts(name + key) for key in ("", " body", " errback")] == [0, 0, 1]
    # Or a copy that comes later would be reported to the chord too.
    assert name not in str(site.call("app.control.inspect(timeout=30, limit=1).revoked()"))
    assert site.rows(queue, "state, payload") == {("discarded", None): 1}
