"""Blocks in a project with a library that wraps `atomic()`. They run in that project's shell."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from django.apps import apps
from django.conf import settings
from django.db import IntegrityError, NotSupportedError, connections, transaction
from django.utils.module_loading import import_string

from coordination import distributed_atomic

BOTH = ("default", "bank_a")
INVALIDATION_SIGNALS = {
    "cacheops": "cacheops.signals.cache_invalidated",
    "cachalot": "cachalot.signals.post_invalidation",
}

_other_request = ThreadPoolExecutor(1)


def elsewhere(call):
    return _other_request.submit(call).result()


def block(aliases=BOTH):
    is_listed = settings.COORDINATION.get("ATOMIC_DATABASES")
    return transaction.atomic() if is_listed else distributed_atomic(*aliases)


def account(using):
    return apps.get_model("orders.Account").objects.using(using).get(pk=1)


def cached():
    return [account(using).amount for using in BOTH]


def stored():
    cursors = [connections[using].cursor() for using in BOTH]
    return [cursor.execute("SELECT amount FROM ledger").fetchone()[0] for cursor in cursors]


def add(*aliases, parent=None):
    """Write, and let this thread and another put what they see into the cache."""
    for using in aliases:
        row = account(using)
        row.amount += 1
        row.parent = parent
        row.save()
    assert cached() == stored()
    assert elsewhere(cached) == elsewhere(stored)


def commit():
    with block():
        add(*BOTH)


def commit_of_one(using="bank_a"):
    with block():
        add(using)


def rollback():
    with suppress(KeyError), block():
        add(*BOTH)
        raise KeyError


def marked_for_rollback():
    with suppress(transaction.TransactionManagementError), block():
        add(*BOTH)
        with suppress(IntegrityError):
            account("bank_a").save(force_insert=True)


def savepoints():
    with block():
        for using in BOTH:
            with suppress(KeyError), transaction.atomic(using):
                add(*BOTH)
                raise KeyError
            with transaction.atomic(using):
                add(*BOTH)


def failed_prepare():
    with suppress(NotSupportedError), block():
        add(*BOTH)
        for using in BOTH:  # a single one would decide, and not prepare
            connections[using].cursor().execute("NOTIFY cannot_be_prepared")


def failed_constraint():
    for aliases in (BOTH, BOTH[:1], BOTH[1:]):
        with suppress(IntegrityError), block():
            add(*aliases, parent=7)


def failed_hook():
    with suppress(ZeroDivisionError), block(["default"]):
        transaction.on_commit(lambda: 1 / 0)
        with block():  # which adds a database to an explicit block
            add(*BOTH)


#: What each scenario adds to the balances.
SCENARIOS = {
    commit: [1, 1],
    commit_of_one: [0, 1],
    rollback: [0, 0],
    marked_for_rollback: [0, 0],
    savepoints: [2, 2],
    failed_prepare: [0, 0],
    failed_constraint: [0, 0],
    failed_hook: [1, 1],
}


def run(scenario):
    """Run a scenario, check the stored balances and return them."""
    expected = [old + added for old, added in zip(stored(), SCENARIOS[scenario], strict=True)]
    scenario()
    assert stored() == expected, scenario
    return expected


@contextmanager
def no_queries(scenario):
    def refuse(*_):
        raise AssertionError(f"The cache is not in use after {scenario}.")

    with connections[BOTH[0]].execute_wrapper(refuse), connections[BOTH[1]].execute_wrapper(refuse):
        yield


def check_cache(library):
    reads = []
    invalidated = import_string(INVALIDATION_SIGNALS[library])
    invalidated.connect(lambda **_: reads.append(elsewhere(cached)), weak=False)
    for scenario in SCENARIOS:
        expected = run(scenario)
        assert elsewhere(cached) == cached() == expected, scenario
        with no_queries(scenario):
            cached()
        for using in BOTH:  # a library that still assumes a transaction would not invalidate
            commit_of_one(using)
        assert elsewhere(cached) == stored(), scenario
    assert reads


def check_wrapper():
    events = []
    receivers = import_string("orders.wrapper.receivers")
    receivers.append(lambda name, using: events.append((name, using, elsewhere(stored))))
    for scenario, added in SCENARIOS.items():
        events.clear()
        expected = run(scenario)
        for alias in BOTH:
            names = [name for name, using, _ in events if using == alias]
            assert names.count("enter") == names.count("exit") > 0, (scenario, events)
            assert names.count("commit") == names.count("hook") == any(added), (scenario, events)
        ends = [seen for name, _, seen in events if name in {"commit", "hook", "outermost exit"}]
        assert ends == [expected] * len(ends), (scenario, events)
