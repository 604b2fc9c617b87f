"""A worker whose tasks fill its PgBouncer loses no task, and runs none twice."""

import pytest

from tests.support.celery_outbox.site import BROKERS, celery_site
from tests.support.connections.pgbouncer import pgbouncer
from tests.support.waiting import pass_time

pytestmark = pytest.mark.soak

POOL_SIZE = 2
LONGER_THAN_A_LEASE_S = 35
WAITING = 50


@pytest.mark.parametrize("broker", BROKERS)
def test_tasks_run_once_although_the_pool_is_full_for_longer_than_a_lease(
    request, tmp_path, broker
):
    with (
        celery_site(request, broker) as site,
        pgbouncer(site.database()["default"], tmp_path, pool_size=POOL_SIZE) as port,
    ):
        # The sweeper connects directly, so it sees the leases that the worker cannot renew.
        site.sweeper()
        site.worker("pooled", slots=4, DATABASES=site.database(PORT=port)).ready()
        site.send("idle", "outside", "pooled", gate="open")
        site.wait(lambda: site.starts("outside"), "pooled")
        site.send("atomic", "filling", "pooled", copies=POOL_SIZE, gate="open")
        site.wait(lambda: site.starts("filling") == POOL_SIZE, "pooled")

        site.send("late", "waiting", "pooled", copies=WAITING)
        pass_time(LONGER_THAN_A_LEASE_S)
        assert site.effects("waiting") == 0, "The pool should be full."
        assert site.rows("pooled").keys() == {"running", "sent"}
        site.open_gate("open")

        assert site.settled("pooled") == {"succeeded": 1 + POOL_SIZE + WAITING}
        expected = {"outside": 1, "filling": POOL_SIZE, "waiting": WAITING}
        assert {key: site.starts(key) for key in expected} == expected
        assert (site.effects("filling"), site.effects("waiting")) == (POOL_SIZE, WAITING)
