"""The admin writes durations as people read them."""

from types import SimpleNamespace

import pytest

from coordination.caches.admin import CACHE
from coordination.django_tasks.operator.schedule_admin import SCHEDULE
from coordination.locks.admin import LOCK


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("every 250 ms", "every 250 ms"),
        ("every 1250 ms", "every 1.25 s"),
        ("every 60000 ms", "every 1 min"),
        ("every 5400000 ms", "every 1 h 30 min"),
        ("every 86459999 ms", "every 1 d 59.999 s"),
        ("0 4 * * * in UTC", "0 4 * * * in UTC"),
    ],
)
def test_a_schedule_has_its_exact_interval(stored, shown):
    assert SCHEDULE.text(SimpleNamespace(timetable=stored), "timetable") == shown


def test_no_field_is_a_bare_count_of_milliseconds():
    assert CACHE.text(SimpleNamespace(max_staleness_ms=120_000), "max_staleness_ms") == "2 min"
    assert LOCK.text(SimpleNamespace(hold_ms_p95=138_000), "hold_ms_p95") == "2 min 18 s"
    assert LOCK.text(SimpleNamespace(hold_ms_p95=None), "hold_ms_p95") == "\N{EN DASH}"
