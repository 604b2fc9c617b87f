"""A worker is cut off from the database for a moment. Each test has its own queue and worker."""

import pytest

from tests.support.celery_outbox.database_route import DatabaseRoute
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.waiting import pass_time

pytestmark = [ON_EACH_BROKER, pytest.mark.core]


def prepare(site):
    """No sweeper runs, so that only the worker can end a row."""


@overlapping
def test_endings_of_an_outage_are_saved_after_it(site):
    with DatabaseRoute(site) as route:
        worker = site.worker("endings", DATABASES=route.databases).ready()
        running = site.send("late", "endings", "endings", gate="never")
        site.wait(lambda: site.starts("endings"))

        route.cut()
        site.call(f"app.control.revoke({running!r}, terminate=True)")
        site.wait(lambda: "Terminating" in worker.log())
        site.wait(lambda: "could not end tasks" in worker.log())
        pass_time(4)  # for further tries
        route.heal()

        assert site.settled("endings") == {"revoked": 1}
