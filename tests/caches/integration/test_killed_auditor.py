"""An auditor of caches that dies before its commit has counted nothing."""

import pytest

from coordination.caches.observe.records import CacheRecord
from tests.support.caches.audit import audit, read_copies, reported_total
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def test_next_auditor_counts_each_read_once(rates, die_at):
    rates.set("eur", 1.08)
    read_copies(rates, "eur")

    die_at("cache-audit.commit.before", audit)

    assert not CacheRecord.objects.exists()
    until(lambda: audit().checked == reported_total(rates, "hits"))
    assert audit().state == "HOLDS"
