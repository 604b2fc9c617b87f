"""What a worker makes of a database's failures."""

import pytest

from coordination.celery_outbox.worker.outage import Availability, RecorderOutage

BROKEN = {"is_read_only": False, "is_unanswered": False}
SILENT = {"is_read_only": False, "is_unanswered": True}
READ_ONLY = {"is_read_only": True, "is_unanswered": False}


@pytest.mark.parametrize(
    ("has_worked", "failures", "expected"),
    [
        (True, [(0, BROKEN)], Availability.READY),
        (True, [(0, BROKEN), (0, BROKEN)], Availability.AWAY),
        (True, [(0, SILENT)], Availability.AWAY),
        (True, [(0, READ_ONLY), (30, READ_ONLY)], Availability.AWAY),
        (True, [(0, READ_ONLY), (31, READ_ONLY)], Availability.UNUSABLE),
        (True, [(0, READ_ONLY), (9, BROKEN), (31, READ_ONLY)], Availability.AWAY),
        (False, [(0, BROKEN)], Availability.AWAY),
        (False, [(0, READ_ONLY)], Availability.UNUSABLE),
        (False, [(0, READ_ONLY), (1, BROKEN)], Availability.UNUSABLE),
    ],
)
def test_failures_decide_the_availability_until_a_success(has_worked, failures, expected):
    outage = RecorderOutage()
    if has_worked:
        outage.note_success()

    for now, kind in failures:
        outage.note_failure(now, **kind)

    assert outage.availability is expected
    assert outage.may_task_wait(100) is (expected is Availability.READY)
    outage.note_success()
    assert outage.availability is Availability.READY


def test_no_task_waits_for_five_seconds_after_a_slow_statement():
    outage = RecorderOutage()

    outage.note_slow_statement(10)
    outage.note_success()

    assert [outage.may_task_wait(now) for now in (14.9, 15)] == [False, True]
