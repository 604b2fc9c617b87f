"""A deploy that changes the schedule replaces a beat, and a second beat does not."""

from dataclasses import replace

import pytest

from coordination.workers.beat_reports.core.records import BeatRecord, BeatSchedule
from coordination.workers.beat_reports.core.succession import find_predecessor, is_replaced

DAY = 86_400


def beat(entries, *, started, stopped=0, app="shop", source=""):
    """Each letter is an entry. Times are seconds ago."""
    return BeatRecord(
        id=f"{app} {entries} {source}",
        schedule=BeatSchedule(app=app, entries=dict.fromkeys(entries, "task"), source=source),
        scheduler="",
        process="",
        predecessor="",
        started_ago_ms=started * 1000,
        advanced_ago_ms=stopped * 1000,
        reported_ago_ms=stopped * 1000,
    )


def linked(new, *others):
    old = find_predecessor(new, others)
    return replace(new, predecessor=old.id if old else "")


CASES = {
    "restart": (beat("ab", started=DAY, stopped=9), beat("ac", started=3), True),
    "restart after days": (beat("ab", started=3 * DAY, stopped=DAY), beat("ac", started=3), True),
    "all renamed": (beat("a", started=DAY, stopped=9), beat("b", started=3), True),
    "rolling deploy": (beat("ab", started=DAY, stopped=40), beat("ac", started=300), True),
    "rolling deploy goes on": (beat("ab", started=DAY, stopped=4), beat("ac", started=300), False),
    "covered": (beat("a", started=DAY, stopped=40), beat("ab", started=DAY), True),
    "another beat": (beat("a", started=DAY, stopped=40), beat("b", started=300), False),
    "another beat, later": (beat("a", started=DAY, stopped=600), beat("b", started=3), False),
    "another app": (beat("a", started=DAY, stopped=40), beat("a", started=3, app="blog"), False),
    "started together": (beat("ax", started=302, stopped=40), beat("bx", started=300), False),
    "long side by side": (beat("ax", started=2 * DAY, stopped=40), beat("bx", started=DAY), False),
    "entries in a database": (
        beat("a", started=DAY, stopped=40, source="django_celery_beat"),
        beat("a", started=DAY),
        False,
    ),
}


@pytest.mark.parametrize(("old", "new", "expected"), CASES.values(), ids=CASES)
def test_replacement(old, new, expected):
    assert is_replaced(old, by=linked(new, old)) is expected


@pytest.mark.parametrize("entries", ["ac", "z"])
def test_a_deploy_does_not_hide_the_beat_that_failed_to_come_back(entries):
    own = beat("ab", started=DAY, stopped=40)
    failed = beat("xy", started=DAY, stopped=40)

    assert not is_replaced(failed, by=linked(beat(entries, started=30), failed, own))


@pytest.mark.parametrize(("ran_s", "expected"), [(60, True), (DAY, False)])
def test_a_version_that_is_soon_rolled_back_is_replaced_by_the_old_one(ran_s, expected):
    old = beat("ab", started=2 * DAY)
    canary = linked(beat("ac", started=40 + ran_s, stopped=40), old)

    assert is_replaced(canary, by=old) is expected
