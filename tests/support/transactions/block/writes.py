"""Writes to the ledgers as ordinary Django code, and reads them from another connection."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from django.db import connections, transaction

from coordination import conf, distributed_atomic
from coordination.base.observer.records import Verdict, Violation
from coordination.transactions.block.ending import BlockEnding
from coordination.transactions.deciding.importing import import_all
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.stores.tables import CommitRecord, Transaction
from tests.support.observing.till import till
from tests.support.transactions import broker
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import ALIASES, amount, execute, prepared
from tests.support.waiting import until

#: A block names the first database of a pair, which commits last if it can prepare.
PAIRS = {
    "default_last": ("default", "bank_a"),
    "last_agent": ("bank_a", "default"),
    "both_prepared": ("bank_a", "bank_b"),
    "last_resource": (LITE, "default"),
}
on_each_pair = pytest.mark.parametrize("pair", PAIRS.values(), ids=PAIRS)


@pytest.fixture(autouse=True)
def four_ledgers(transactional_db, tmp_path):
    """Create a balance of 100 in three PostgreSQL databases and in SQLite."""
    broker.clear()
    with till(tmp_path):
        yield


def list_databases(settings, *aliases, **options):
    """Set ATOMIC_DATABASES through pytest-django's `settings`."""
    settings.COORDINATION = settings.COORDINATION | {"ATOMIC_DATABASES": list(aliases)} | options


@pytest.fixture(params=["explicit", "setting"])
def block_on(request, settings):
    """Return a function that makes a reusable block on some aliases, for each way into a block."""

    def listed_atomic(*aliases):
        list_databases(settings, *aliases)
        return transaction.atomic(using=aliases[0])

    return distributed_atomic if request.param == "explicit" else listed_atomic


@pytest.fixture
def through_coordinator(monkeypatch):
    """Commit every block through the coordinator, as one with participants does."""
    monkeypatch.setattr(BlockEnding, "_announcement", lambda *_: None)


def recorded():
    """Return all transactions, after importing the commits that have ended."""
    import_all()
    return Transaction.objects.all()


def add(*aliases, cents=1):
    for using in aliases:
        execute(using, "UPDATE ledger SET amount = amount + %s WHERE id = 1", cents)


def checkout(aliases=("default", "bank_a")):
    """Add 1 in each listed database. The first one decides, and the last one commits last."""
    with transaction.atomic(using=aliases[-1]):
        add(*aliases)


def committing_in_order(*aliases, **options):
    """Return a block in which the first database decides, and the others commit in this order."""
    *earlier, last = aliases
    return distributed_atomic(last, *earlier, **options)


@contextmanager
def unreachable(using):
    connections[using].close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(connections[using].settings_dict, "NAME", "no_such_database")
        yield


@contextmanager
def more_aliases(names, **options):
    for alias in names:
        connections.settings[alias] = connections.settings["bank_b"] | options
    try:
        yield
    finally:
        for alias in names:
            connections[alias].close()
            del connections[alias]
            del connections.settings[alias]


def closing(call):
    """Run `call`, and close the connections of this thread."""
    try:
        return call()
    finally:
        connections.close_all()


def elsewhere(call):
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(closing, call).result()


def visible(*aliases):
    """Return the balances that another connection sees."""
    return elsewhere(lambda: [amount(using) for using in aliases])


def atomicity_violations():
    """Leave out what an observer has found in the shared Redis, which other tests have written."""
    return Violation.objects.filter(verdict="atomicity")


def assert_audited():
    """Assert that every transaction has ended, and that the auditor finds them atomic."""

    def is_imported():
        assert not recorded().filter(ended_at=None).exists()
        # The note of an abort that left no record stays until it is pruned.
        records = CommitRecord.objects.filter(pk__startswith="cc:")
        return not any(records.using(using).exists() for using in ALIASES)

    until(is_imported)  # the import waits for the open note of a killed recovery
    assert not any(map(prepared, ALIASES))
    auditor = AtomicityAuditor("default", node=conf.current().node)
    while auditor.step():
        pass
    violations = list(atomicity_violations().values_list("sentence"))
    assert violations == [], violations
    assert Verdict.objects.get(name="atomicity").checked == Transaction.objects.count()
