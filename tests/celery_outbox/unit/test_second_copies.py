"""A publish may be repeated only where a claim is known to stop the second copy."""

import pytest

from coordination.celery_outbox.core.second_copies import QueueConsumers, TaskKind, judge
from coordination.celery_outbox.worker import requests

MINUTE_US = 60_000_000
CLAIMED = QueueConsumers(claiming_ago_us=0)


@pytest.mark.parametrize(
    ("consumers", "kind", "age_us", "expected"),
    [
        (CLAIMED, "ORDINARY", 0, "DROPPED"),
        (CLAIMED, "UNREGISTERED", 0, "DROPPED"),
        (CLAIMED, "OWN_STRATEGY", 0, "MAY_RUN"),
        (QueueConsumers(0, has_handed_over=True), "ORDINARY", 0, "DROPPED"),
        (QueueConsumers(60 * MINUTE_US - 1), "ORDINARY", 0, "DROPPED"),
        (QueueConsumers(60 * MINUTE_US), "ORDINARY", 0, "PROBABLY_DROPPED"),
        (QueueConsumers(0, 5 * MINUTE_US - 1), "ORDINARY", 0, "MAY_RUN"),
        (QueueConsumers(0, 5 * MINUTE_US), "ORDINARY", 0, "DROPPED"),
        (QueueConsumers(0, 5 * MINUTE_US), "ORDINARY", 1, "MAY_RUN"),
        (QueueConsumers(10 * MINUTE_US, 9 * MINUTE_US), "ORDINARY", 0, "MAY_RUN"),
        (QueueConsumers(), "ORDINARY", 0, "PROBABLY_DROPPED"),
        (QueueConsumers(), "UNREGISTERED", 0, "MAY_RUN"),
        (QueueConsumers(has_handed_over=True), "ORDINARY", 0, "MAY_RUN"),
        (None, "ORDINARY", 0, "MAY_RUN"),
    ],
)
def test_second_copy_by_consumers_and_task(consumers, kind, age_us, expected):
    facts = {"kind": TaskKind[kind], "consumers": consumers, "age_us": age_us}

    assert judge(is_followed=True, **facts).name == expected
    assert judge(is_followed=False, **facts).name == "MAY_RUN"


@pytest.mark.parametrize(
    ("queues", "is_redelivered"),
    [
        ([], False),
        (["celery_delayed_1", "celery_delayed_0"], False),
        (["celery_delayed_0", "mail"], True),
    ],
)
def test_native_delay_is_no_earlier_delivery(queues, is_redelivered):
    request = {"x-death": [{"queue": queue} for queue in queues]}

    assert requests._is_redelivered(request) == is_redelivered
