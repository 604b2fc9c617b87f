"""The workers page agrees with the health assessment."""

import pytest

from coordination.health.api import read_health
from coordination.runtime import clock
from dashboard.workers.queries import read_workers
from dashboard.workers.rows import CeleryQueueState
from tests.support.dashboard.workers import known
from tests.support.databases import WITH_LEDGERS
from tests.support.health import all_processes_running

pytestmark = WITH_LEDGERS


@pytest.mark.parametrize(
    ("silenced", "deserted"), [([], ["bank.finish", "bank.decide"]), (["concord.W180"], [])]
)
def test_the_queues_of_a_needed_worker_that_was_shut_down_have_no_worker(
    ledgers, settings, silenced, deserted
):
    settings.SILENCED_SYSTEM_CHECKS = silenced
    with all_processes_running():
        known().remove("finish")
        health = read_health(fresh=True)
        page = read_workers(clock.time_ms())

    assert [row.name for row in page.queues if row.state is CeleryQueueState.DESERTED] == deserted
    assert bool(health.problems) == bool(deserted)
