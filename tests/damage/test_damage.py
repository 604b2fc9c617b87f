"""Damages each guarantee behind Concord's back, and waits for the alarm that its row names."""

import time
from contextlib import nullcontext

import pytest

from dashboard.format.guarantee_descriptions import GUARANTEES
from tests.support.damage.site import Site, migrated_templates
from tests.support.damage.table import ROWS, UNDETECTED, WAYS
from tests.support.waiting import until


@pytest.fixture(scope="module", autouse=True)
def templates(tmp_path_factory):
    with migrated_templates(tmp_path_factory.mktemp("templates")) as folder:
        yield folder


@pytest.mark.cases(ci=1)
@pytest.mark.timeout(300)
@pytest.mark.parametrize("traffic", ["idle", "loaded"])
@pytest.mark.parametrize("row", ROWS, ids=str)
def test_damage_raises_its_alarm_within_a_minute(row, traffic, request, tmp_path, record_property):
    with Site(tmp_path, row.verdict) as site:
        site.start(row.store, request.getfixturevalue)
        site.callback(lambda: print(site.describe()))
        site.send("work")
        if row.way == "roll_back":
            site.store.back_up()
            if not row.is_before_import:
                site.send("work")
        if traffic == "loaded":
            site.send("load")
        site.wait_until_compared()
        assert not site.alarms()

        with site.unobserved_work() if row.is_before_import else nullcontext():
            row.damage(site.store)

        damaged_at = time.monotonic()
        until(lambda: row.alarm in site.alarms(), row.alarm, within_s=60)
        record_property("seconds", round(time.monotonic() - damaged_at, 1))


def test_table_has_every_way_for_every_verdict_and_store():
    pairs = {(row.verdict, row.store) for row in ROWS}

    assert {verdict for verdict, _ in pairs} == set(GUARANTEES)
    assert {(*pair, way) for pair in pairs for way in WAYS} - {
        row[:3] for row in ROWS
    } == UNDETECTED
