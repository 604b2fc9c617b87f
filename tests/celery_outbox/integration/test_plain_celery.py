"""While nothing fails, a site does with CELERY_OUTBOX what it does with plain Celery."""

from collections import Counter

import pytest

from tests.support.celery_outbox.comparison.runs import run_both
from tests.support.celery_outbox.comparison.sites import (
    OTHER_BROKERS,
    QUEUE_KIND_SITES,
    QUICK,
    RETURNED,
    ROUTED_SITES,
    SITES,
    UNTRACED,
)

SIGNALS = {
    "before_task_publish",
    "after_task_publish",
    "task_received",
    "task_prerun",
    "task_success",
    "task_failure",
    "task_retry",
    "task_revoked",
    "task_postrun",
}

pytestmark = pytest.mark.timeout(600)


def differences(plain, outbox):
    """Return the events of each task that only one run has, or has more often."""
    found = []
    for key in sorted(plain.keys() | outbox.keys()):
        of_plain = Counter(plain.get(key, ()))
        of_outbox = Counter(outbox.get(key, ()))
        if key.startswith(RETURNED):
            for event in of_outbox:
                if event.startswith("task_received"):
                    of_outbox[event] = 1
        found += [f"{key}: only plain: {event}" for event in (of_plain - of_outbox).elements()]
        found += [f"{key}: only outbox: {event}" for event in (of_outbox - of_plain).elements()]
    return found


def assert_same_as_plain_celery(request, site):
    plain, outbox, states = run_both(request, site)

    # Two runs that did nothing would also be equal.
    assert plain.outcomes == plain.expected
    seen = {event.split()[0] for events in plain.events.values() for event in events}
    assert seen >= SIGNALS or not site.has_workload

    assert outbox.outcomes == plain.outcomes
    found = differences(plain.events, outbox.events)
    found += [f"health: {problem}" for problem in outbox.problems]
    assert not found, "\n".join(found)
    assert len(states) == plain.messages, "Each message should have gone through the outbox."
    assert not {"held", "lost"} & set(states)
    assert "handed_over" not in states or site is UNTRACED, "Each message should be followed."


@pytest.mark.guarantee(name="same-as-celery")
@pytest.mark.cases(oldest="all")
def test_short_workload_is_the_same_as_with_plain_celery(request):
    assert_same_as_plain_celery(request, QUICK)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("site", SITES, ids=lambda site: site.name)
def test_site_is_the_same_as_with_plain_celery(request, site):
    assert_same_as_plain_celery(request, site)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("site", ROUTED_SITES, ids=lambda site: site.name)
def test_routed_site_is_the_same_as_with_plain_celery(request, site):
    assert_same_as_plain_celery(request, site)


@pytest.mark.cases(ci=1, newest="all")
@pytest.mark.parametrize("site", QUEUE_KIND_SITES, ids=lambda site: site.variant)
def test_kinds_of_queue_are_the_same_as_with_plain_celery_also_in_an_outage(request, site):
    assert_same_as_plain_celery(request, site)


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("site", OTHER_BROKERS, ids=lambda site: site.variant)
def test_other_broker_is_the_same_as_with_plain_celery(request, site):
    assert_same_as_plain_celery(request, site)


def test_untraced_messages_are_the_same_as_with_plain_celery(request):
    assert_same_as_plain_celery(request, UNTRACED)
