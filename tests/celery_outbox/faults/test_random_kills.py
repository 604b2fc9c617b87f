"""With @once, no effect is missing or doubled. Any other missing effect is shown."""

import os

import pytest

from tests.support.celery_outbox.site import BROKERS, celery_site
from tests.support.celery_outbox.site_workload import QUEUE, CeleryWorkload

SEED = int(os.environ.get("PROPERTY_SEED", "1"))


def test_each_kind_of_kill_loses_and_doubles_nothing(request, servers):
    with celery_site(request, "redis") as site:
        workload = CeleryWorkload(site, servers, SEED)
        workload.run(1, pause_s=0.2, orders_per_fault=4)
        workload.finish(hurries=True)

        assert workload.problems() == {}


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("broker", BROKERS)
def test_many_kills_lose_and_double_nothing(request, servers, broker):
    with celery_site(request, broker) as site:
        workload = CeleryWorkload(site, servers, SEED)
        workload.run(4, pause_s=1, orders_per_fault=6)
        workload.finish(hurries=False)

        print(SEED, workload.faults, site.rows(QUEUE, "task, state, error"))
        print("losses and crashes:", site.rows(QUEUE, "losses, crashes"))
        assert workload.problems() == {}
