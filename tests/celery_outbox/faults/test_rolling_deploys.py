"""Processes with and without CELERY_OUTBOX, and those of a release that lacks it, share a queue."""

import pytest

from coordination.celery_outbox.core.states import LEASE_S
from tests import released
from tests.support.celery_outbox.site_scenarios import ON_EACH_BROKER, overlapping
from tests.support.environment import lacks
from tests.support.waiting import pass_time

pytestmark = [ON_EACH_BROKER, pytest.mark.soak]
RELEASE = "0.7.0"


def prepare(site):
    site.sweeper()
    site.plain_caller = site.caller(outbox=False)


@overlapping
def test_without_the_setting_there_is_no_row_header_or_thread(site):
    site.worker("off", pool="solo", outbox=False)

    headers, threads, own_threads = site.plain_caller("""
        results = [task.apply_async(queue="off") for task in (headers, threads)]
        [*(each.get(timeout=100) for each in results), threads()]
    """)

    assert not site.rows("off")
    ours = {name for name in (*headers, *threads, *own_threads) if name.startswith("concord")}
    assert ours <= {"concord-pool"}  # which a worker's heartbeats use


@pytest.mark.parametrize("other", ["setting", "release"])
@overlapping
def test_turning_the_setting_on_and_off_loses_and_doubles_nothing(site, other):
    settings = {"outbox": False}
    if other == "release":
        if not released.is_in_history(RELEASE):
            pytest.skip(lacks("git's history is missing"))
        (folder := site.folder / "release").mkdir()
        settings["path"] = released.extract(RELEASE, folder, "coordination")
    keys = []

    def send(times):
        for _ in range(times):
            for caller in (site.call, site.plain_caller):
                for task, countdown in (("plain", None), ("plain", 15), ("retrying", None)):
                    keys.append(key := f"{other} {len(keys)}")
                    caller(
                        f"{task}.apply_async([{key!r}], queue={other!r}, countdown={countdown}).id"
                    )
            pass_time(0.5)

    worker = site.worker(other, **settings).ready()
    send(4)
    for following in ({}, settings):
        previous, worker = worker, site.worker(other, **following).ready()
        send(4)
        previous.stop()
        send(4)

    site.wait(lambda: all(map(site.starts, keys)), other)
    assert site.settled(other).keys() <= {"succeeded", "retried", "postponed", "handed_over"}
    pass_time(LEASE_S)
    assert {site.starts(key) for key in keys} == {1}
    assert set(site.rows(other, "sends")) == {1}
