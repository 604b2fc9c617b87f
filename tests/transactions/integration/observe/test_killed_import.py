"""Wherever the import of a block's commit dies, the next import records that commit once."""

import pytest

from coordination import conf
from coordination.base.observer.records import Verdict
from coordination.transactions.deciding.importing import import_all
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.stores.tables import CommitRecord, Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions.block.writes import committing_in_order
from tests.support.transactions.ledger import execute

pytestmark = WITH_LEDGERS

BANKS = ("bank_a", "bank_b")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("point", ["import.rows.after", "import.move.after", "import.end.after"])
def test_next_import_finishes_what_a_killed_one_has_begun(die_at, point):
    with committing_in_order(*BANKS) as tx:
        for using in BANKS:
            execute(using, "INSERT INTO ledger VALUES (2, 1)")

    die_at(point, import_all)
    import_all()

    assert Transaction.objects.get(ended_at__isnull=False).gid == tx.gid
    assert not any(CommitRecord.objects.using(using).exists() for using in BANKS)
    AtomicityAuditor("default", node=conf.current().node).step()
    verdict = Verdict.objects.get(name="atomicity")
    assert (verdict.state, verdict.checked) == ("HOLDS", 1)
