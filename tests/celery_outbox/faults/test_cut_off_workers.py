"""Workers that cannot write their leases, in real time. Each test has a queue of its own."""

import pytest

from coordination.celery_outbox.core.states import LEASE_S
from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.waiting import pass_time

pytestmark = ON_EACH_BROKER
#: By this time, the sweeper would have given a silent message up.
TWO_CHECKS_S = 2 * LEASE_S + 8
COUNTS = "state, sends, starts, crashes"


def prepare(site):
    site.sweeper()


@overlapping
def test_worker_that_is_killed_in_an_outage_needs_no_operator(site):
    with DatabaseRoute(site) as route:
        worker = site.worker("killed", DATABASES=route.databases).ready()
        site.send("idle", "killed ended", "killed", gate="killed")
        site.send("idle", "killed countdown", "killed", options="countdown=20")
        last = site.send("idle", "killed waiting", "killed", copies=2)
        site.wait(lambda: site.starts("killed ended") and site.noted(f"received {last}"))
        route.cut()
        site.wait(lambda: site.depth("killed") >= 2)
        site.open_gate("killed")
        site.wait(lambda: site.noted("end killed ended"))
        pass_time(3)

        worker.kill()
        site.worker("killed")

        assert site.settled("killed", "state, starts") == {("succeeded", 1): 4}


@overlapping
def test_running_tasks_of_a_cut_off_worker_are_not_repeated(site):
    with DatabaseRoute(site) as route:
        site.worker("live", slots=2, DATABASES=route.databases).ready()
        for task in ("idle", "late"):
            site.send(task, "live", "live", gate="live")
        site.wait(lambda: site.starts("live") == 2)
        route.freeze()
        site.worker("live")

        pass_time(TWO_CHECKS_S + 3)
        assert site.rows("live", COUNTS) == {("running", 1, 1, 0): 2}
        route.heal()
        site.open_gate("live")

        assert site.settled("live", COUNTS) == {("succeeded", 1, 1, 0): 2}


@overlapping
def test_once_that_loses_its_database_waits_outside_its_time_limit(site):
    with DatabaseRoute(site) as route:
        worker = site.worker("postponed", DATABASES=route.databases).ready()
        site.send("atomic", "postponed", "postponed", gate="postponed", options="time_limit=15")
        site.wait(lambda: site.starts("postponed"))
        route.cut()
        site.open_gate("postponed")
        site.wait(lambda: "is postponed" in worker.log())

        pass_time(16)
        route.heal()

        assert site.settled("postponed", "state, crashes") == {("succeeded", 1): 1}
        assert site.effects("postponed") == 1


@overlapping
def test_tasks_of_a_worker_without_a_database_are_not_repeated_on_a_shared_queue(site):
    site.worker("shared").ready().stop()
    site.worker("shared", DATABASES={}).ready()
    site.send("idle", "shared", "shared", copies=3)
    site.wait(lambda: site.starts("shared") == 3)
    site.worker("shared")

    assert site.settled("shared", "state, sends") == {("handed_over", 1): 3}


@overlapping
def test_gevent_task_that_blocks_the_loop_is_not_repeated(site):
    site.worker("blocked", pool="gevent", slots=2).ready()
    site.send("late", "blocked other", "blocked", gate="blocked")
    site.wait(lambda: site.starts("blocked other"))
    site.send("blocking", "blocked", "blocked", seconds=TWO_CHECKS_S + 3)
    site.wait(lambda: site.starts("blocked"))
    site.open_gate("blocked")
    site.worker("blocked")

    assert site.settled("blocked", COUNTS) == {("succeeded", 1, 1, 0): 2}


@overlapping
def test_gevent_task_that_exceeds_its_time_limit_fails_for_good(site):
    site.worker("limit", pool="gevent").ready()
    site.send("late", "limit", "limit", gate="never", options="time_limit=1")

    assert site.settled("limit", "state, error, starts") == {("failed", "TimeLimitExceeded", 1): 1}


@pytest.mark.parametrize("pool", ["prefork", pytest.param("threads", marks=pytest.mark.soak)])
@overlapping
def test_tasks_that_have_long_waited_in_a_killed_worker_come_back(site, pool):
    queue = f"held.{pool}"
    worker = site.worker(queue, pool=pool).ready()
    site.send("late", queue, queue, copies=3, gate=queue)
    is_held = "due_us > sent_us + 60000000"
    site.wait(lambda: site.rows(queue, f"state, {is_held}")["sent", True] == 2, queue)

    worker.kill()
    site.open_gate(queue)
    site.worker(queue)

    assert site.settled(queue) == {"succeeded": 3}
