"""No plan of a publish allows a second copy that could run."""

import pytest

from coordination.celery_outbox.core import publish_plans
from coordination.celery_outbox.core.publish_plans import SentRecord, UnconfirmedRecord
from coordination.celery_outbox.core.second_copies import SecondCopy


@pytest.mark.parametrize("second_copy", SecondCopy)
@pytest.mark.parametrize("marks_redeliveries", [False, True])
@pytest.mark.parametrize("is_probe", [False, True])
def test_only_a_claim_allows_a_repeat_or_a_late_record(second_copy, marks_redeliveries, is_probe):
    plan = publish_plans.plan(
        second_copy, marks_redeliveries=marks_redeliveries, is_probe=is_probe, may_defer=True
    )

    is_claimed = second_copy is SecondCopy.DROPPED
    assert plan.may_repeat == (is_claimed and marks_redeliveries)
    assert (plan.if_confirmed is SentRecord.DEFERRED) == is_claimed
    assert (plan.if_unconfirmed is UnconfirmedRecord.COPY) == is_claimed
    assert plan.marks_first == (second_copy is SecondCopy.MAY_RUN)
    assert plan.pings_first == (plan.marks_first or (is_probe and not plan.may_repeat))
