"""An auditor of counters that dies before its commit has checked nothing."""

import pytest

from tests.support.counters.counter_observing import audit, count, judged, observe

pytestmark = pytest.mark.django_db(transaction=True)


def test_next_auditor_checks_each_change_once(own, die_at):
    count("a", 1)
    judged()
    count("a", 2, 3)
    observe()

    die_at("counter-audit.commit.before", audit)
    verdict = audit()

    assert (verdict.state, verdict.evidence["changes"], verdict.violations) == ("HOLDS", 3, 0)
