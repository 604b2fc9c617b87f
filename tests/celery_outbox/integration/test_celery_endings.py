"""Runs that a worker's main process ends, or that Celery repeats. Each test has its own queue."""

import pytest

from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping

pytestmark = [ON_EACH_BROKER, pytest.mark.cases(oldest="all", newest="all")]


def prepare(site):
    site.sweeper()
    queues = "crashes,poison0,poison4,successors,limits,refused,revived,terminated"
    site.worker(queues, slots=16, MAIN_STATEMENT_S=8).ready()
    assert site.noted("extended the statement limit")


@overlapping
def test_killed_child_repeats_only_what_celery_requeues(site):
    for task in ("plain", "late", "requeued", "atomic"):
        errback = f"link_error=errback.si('{task} errback').set(queue='crashes')"
        site.send(task, f"crash {task}", "crashes", crashes=1, options=errback)
    site.wait(lambda: site.effects("plain errback") and site.effects("late errback"))

    assert site.settled("crashes") == {"lost": 2, "succeeded": 4}
    starts = [site.starts(f"crash {task}") for task in ("plain", "late", "requeued", "atomic")]
    assert starts == [1, 1, 2, 2]
    assert (site.effects("crash atomic"), site.starts("atomic errback")) == (1, 0)


# Celery takes five seconds to notice each crash.
@pytest.mark.parametrize("earlier", [4, pytest.param(0, marks=pytest.mark.soak)])
@overlapping
def test_once_fails_after_five_crashes_and_only_then_calls_its_errback(site, earlier):
    key = f"poison{earlier}"
    errback = f"link_error=errback.si('{key} errback').set(queue='{key}')"
    site.send("atomic", key, key, gate=key, crashes=99, options=errback)
    site.wait(lambda: site.starts(key))
    site.sql("UPDATE concord_celery_message SET crashes = %s WHERE queue = %s", earlier, key)
    site.open_gate(key)

    site.wait(lambda: site.starts(f"{key} errback"), key)
    assert site.starts(key) == 5 - earlier
    assert site.settled(key, "state, error") == {
        ("failed", "HandlerCrashed"): 1,
        ("succeeded", ""): 1,
    }
    assert (site.effects(key), site.effects(f"{key} errback")) == (0, 1)


@overlapping
def test_repeated_task_repeats_no_successor(site):
    site.call("""
        def on(task, key):
            return task.si(key).set(queue="successors")
        on(atomic, "link!").apply_async(link=on(plain, "after link"))
        (on(atomic, "chain!") | on(plain, "after chain") | on(plain, "after that")).delay()
        fan = celery.group(on(plain, "in group"), on(plain, "in group"))
        (on(atomic, "group!") | fan).delay()
        fan = celery.group(on(plain, "in chord"), on(plain, "in chord"))
        (on(atomic, "chord!") | fan | on(plain, "after chord")).delay()
        celery.chord([on(atomic, "a!"), on(requeued, "b!")], on(plain, "body")).delay()
        celery.chord([on(atomic, "only!")], on(plain, "only body")).delay().id
    """)
    expected = {"after link": 1, "after chain": 1, "after that": 1, "in group": 2, "in chord": 2}
    expected |= {"after chord": 1, "body": 1, "only body": 1}
    site.wait(lambda: all(map(site.starts, expected)), "successors")

    # Celery 5.7 does not requeue a task that has stored its result, so only `@once` is repeated.
    reruns = 6 if site.call("celery.VERSION >= (5, 7)") else 7
    site.wait(lambda: site.hurry("successors") or not site.rows("successors")["running"])
    assert site.settled("successors").keys() == {"succeeded"}
    assert site.rows("successors", "starts")[2] == reruns
    assert {key: site.starts(key) for key in expected} == expected


@overlapping
def test_time_limits_fail_a_task_for_good(site):
    site.send("plain", "soft", "limits", gate="never", options="soft_time_limit=1")
    site.send("atomic", "hard", "limits", gate="never", options="time_limit=1")

    assert site.settled("limits", "state, error, starts") == {
        ("failed", "SoftTimeLimitExceeded", 1): 1,
        ("failed", "TimeLimitExceeded", 1): 1,
    }


@overlapping
def test_rejected_task_ends_as_in_celery_and_an_unknown_one_is_kept(site):
    site.send("rejecting", "requeued", "refused", requeue=True)
    site.send("rejecting", "dropped", "refused", requeue=False)
    site.call("app.send_task('unknown', queue='refused').id")

    assert site.settled("refused", "state, error, sends, starts") == {
        ("succeeded", "", 1, 2): 1,
        ("failed", "Reject", 1, 1): 1,
        ("lost", "NotRegistered", 1, 0): 1,
    }


@overlapping
def test_retry_on_worker_lost_replaces_the_message(site):
    if not site.call("hasattr(celery.Task, 'retry_on_worker_lost')"):
        pytest.skip("needs Celery 5.7")
    task_id = site.send("revived", "revived", "revived", crashes=1)

    # If the database is slow, the retry's claim may precede its row, which then names no queue.
    states = "SELECT state FROM concord_celery_message WHERE task_id = %s ORDER BY state"
    site.wait(lambda: site.sql(states, task_id) == [("retried",), ("succeeded",)], "revived")
    assert site.starts("revived") == 2


@overlapping
def test_terminated_task_is_not_repeated(site):
    task_id = site.send("atomic", "terminated", "terminated", gate="never")
    site.wait(lambda: site.starts("terminated"))

    site.call(f"app.control.revoke({task_id!r}, terminate=True)")

    assert site.settled("terminated", "state, sends, starts") == {("revoked", 1, 1): 1}
