"""`distributed_atomic()` does across databases what `atomic()` does in one."""

from contextlib import nullcontext, suppress
from functools import partial

import django.db
import pytest
from django.core.handlers.base import BaseHandler
from django.db import IntegrityError, connections, transaction
from django.test import TestCase
from django.utils.decorators import method_decorator
from django.views import View

from coordination import InvalidArgument, OutcomeUnknown, TransactionAborted, distributed_atomic
from coordination.connections.django_db import atomic_blocks
from coordination.transactions.block import decided_commit
from coordination.transactions.branches import witness_rows
from tests.support.testing.case_transactions import as_test_case
from tests.support.transactions.block.callers import DECIDED, at_step
from tests.support.transactions.block.writes import (
    add,
    assert_audited,
    committing_in_order,
    elsewhere,
    four_ledgers,
    on_each_pair,
    recorded,
    visible,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import amount, execute, sweep_prepared
from tests.support.waiting import pass_time, until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1, newest="all"),
]

BOTH = ("default", "bank_a")


@pytest.mark.parametrize(
    "forms",
    [
        {"default": "prepare", "bank_a": "last"},
        {"bank_a": "prepare", "bank_b": "last"},
        {"default": "prepare", LITE: "pivot", "bank_b": "prepare"},
    ],
)
def test_hooks_run_in_order_once_every_database_shows_the_writes(forms):
    seen = []
    order = [*reversed(forms), *forms]
    with distributed_atomic(*forms) as tx:
        add(*forms)
        for using in order:
            transaction.on_commit(lambda u=using: seen.append((u, {*visible(*forms)})), using=using)
        assert {*visible(*forms)} == {100}

    assert seen == [(using, {101}) for using in order]
    assert tx.pending == ()
    assert dict(recorded().get(gid=tx.gid).branches.values_list("using", "form")) == forms
    assert recorded().get().name.startswith("test_hooks_run_in_order")
    assert_audited()


@on_each_pair
@pytest.mark.parametrize("error", [ValueError("mine"), KeyboardInterrupt()], ids=repr)
def test_exception_rolls_back_and_propagates(pair, error):
    with pytest.raises(type(error)) as raised, distributed_atomic(*pair):
        add(*pair)
        transaction.on_commit(pytest.fail, using=pair[0])
        raise error

    assert raised.value is error
    assert visible(*pair) == [100, 100]


@pytest.mark.parametrize("using", BOTH)
@pytest.mark.parametrize("way", ["set_rollback", "swallowed_error", "close"])
def test_one_database_that_cannot_commit_rolls_back_all(using, way):
    raises = pytest.raises(transaction.TransactionManagementError, match="rolled back its writes")
    with nullcontext() if way == "set_rollback" else raises, distributed_atomic(*BOTH):
        add(*BOTH)
        transaction.on_commit(pytest.fail)
        if way == "set_rollback":
            transaction.set_rollback(True, using=using)
        elif way == "close":
            connections[using].close()
        else:
            with suppress(django.db.Error):
                execute(using, "SELECT 1 / 0")

    assert [amount(alias) for alias in BOTH] == [100, 100]


@on_each_pair
@pytest.mark.parametrize("side", [0, 1])
def test_deferred_constraint_raises_integrity_error(pair, side):
    column = "parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED"
    execute(pair[side], f"ALTER TABLE ledger ADD COLUMN {column}")

    with pytest.raises(IntegrityError), distributed_atomic(*pair):
        add(*pair)
        execute(pair[side], "UPDATE ledger SET parent = 7")

    assert visible(*pair) == [100, 100]
    assert_audited()


def test_refused_prepare_raises_the_databases_error():
    with pytest.raises(django.db.NotSupportedError, match="NOTIFY"), distributed_atomic(*BOTH):
        add(*BOTH)
        for using in BOTH:  # a single one would decide, and not prepare
            execute(using, "NOTIFY changed")

    assert visible(*BOTH) == [100, 100]
    assert_audited()


@pytest.mark.parametrize("written", [*BOTH, LITE])
def test_one_written_database_is_a_plain_commit(written):
    aliases = (*BOTH, LITE)
    with distributed_atomic(*aliases):
        assert sum(map(amount, aliases)) == 300
        add(written)

    assert visible(written) == [101]
    assert not recorded().exists()


def test_write_that_its_sql_does_not_show_takes_part():
    with distributed_atomic(*BOTH, "bank_b"):
        amount("default")
        add("bank_b")
        execute("bank_a", "WITH w AS (UPDATE ledger SET amount = 5) SELECT 1")

    assert visible("bank_a", "bank_b") == [5, 101]
    assert {branch.using for branch in recorded().get().branches.all()} == {"bank_a", "bank_b"}


@pytest.mark.parametrize(
    "setting",
    ["TRANSACTION ISOLATION LEVEL SERIALIZABLE", "LOCAL search_path = pg_catalog"],
)
def test_block_may_change_its_transactions_settings(setting):
    with distributed_atomic(*BOTH, deadline=60):
        for using in BOTH:
            execute(using, f"SET {setting}")
            execute(using, "UPDATE public.ledger SET amount = 7")

    assert visible(*BOTH) == [7, 7]
    assert_audited()


@pytest.mark.guarantee(name="atomic-commit")
@pytest.mark.cases(quick="all")
@pytest.mark.parametrize(
    ("default", "in_block", "expected"),
    [("off", "off", "on"), ("remote_apply", "off", "remote_apply"), ("off", "local", "local")],
)
def test_shared_commit_is_synchronous_and_keeps_a_stronger_setting(
    default, in_block, expected, monkeypatch
):
    seen = []
    commit = decided_commit.DecidedCommit.commit

    def show_and_commit(*args, **kwargs):
        seen.extend(execute(using, "SHOW synchronous_commit")[0][0] for using in BOTH)
        commit(*args, **kwargs)

    monkeypatch.setattr(decided_commit.DecidedCommit, "commit", show_and_commit)
    for using in BOTH:
        options = connections[using].settings_dict["OPTIONS"]
        monkeypatch.setitem(options, "options", f"-c synchronous_commit={default}")
    connections.close_all()
    try:
        with distributed_atomic(*BOTH):
            add(*BOTH)
            for using in BOTH:
                execute(using, f"SET LOCAL synchronous_commit = {in_block}")
    finally:
        connections.close_all()

    assert seen == [expected, expected]


@pytest.mark.parametrize("written", [("default",), BOTH], ids=["alone", "shared"])
def test_failed_commit_of_a_database_with_only_a_notify_is_reported(written, monkeypatch):
    ran = []
    end = atomic_blocks.end_unobserved

    def lose_session_and_end(connection, **options):
        if connection.alias == "bank_b":
            pid = connection.connection.info.backend_pid
            elsewhere(lambda: execute("bank_b", "SELECT pg_terminate_backend(%s, 10000)", pid))
        end(connection, **options)

    monkeypatch.setattr(atomic_blocks, "end_unobserved", lose_session_and_end)
    with pytest.raises(OutcomeUnknown, match="do not repeat"), distributed_atomic(*BOTH, "bank_b"):
        add(*written)
        execute("bank_b", "NOTIFY orders")
        transaction.on_commit(lambda: ran.append(visible(*written)))

    assert ran == [[101] * len(written)]


def test_nested_block_is_a_savepoint_and_may_add_a_database():
    with distributed_atomic(*BOTH) as outer:
        add(*BOTH)
        with distributed_atomic(*BOTH) as inner:
            with distributed_atomic("bank_b"):
                add(*BOTH, "bank_b", cents=10)
            transaction.set_rollback(True, using="bank_a")
        with distributed_atomic("bank_b"):
            add("bank_b")
        assert visible("bank_b") == [100]

    assert inner.gid == outer.gid
    assert visible(*BOTH, "bank_b") == [101, 101, 101]


def test_failing_hook_propagates_after_the_commit():
    seen = []
    with pytest.raises(ZeroDivisionError), distributed_atomic(*BOTH):
        add(*BOTH)
        transaction.on_commit(lambda: int("x"), robust=True)
        transaction.on_commit(partial(seen.append, "ran"))
        transaction.on_commit(lambda: 1 / 0, using="bank_a")

    assert (seen, visible(*BOTH)) == (["ran"], [101, 101])


def test_block_in_a_test_case_is_rolled_back_with_the_test():
    with as_test_case(*BOTH):
        with TestCase.captureOnCommitCallbacks() as hooks, distributed_atomic(*BOTH, durable=True):
            add(*BOTH)
            transaction.on_commit(pytest.fail)
        with suppress(ValueError), distributed_atomic(*BOTH):
            add(*BOTH)
            raise ValueError
        assert ([*map(amount, BOTH)], hooks) == ([101, 101], [pytest.fail])

    assert visible(*BOTH) == [100, 100]


@distributed_atomic(*BOTH)
def function_view(request):
    add(*BOTH)


@method_decorator(distributed_atomic(*BOTH), name="dispatch")
class ClassView(View):
    def get(self, request):
        add(*BOTH)


@pytest.mark.parametrize("view", [function_view, ClassView.as_view()])
def test_decorated_view_replaces_atomic_requests(view, monkeypatch, rf):
    for using in BOTH:
        monkeypatch.setitem(connections.settings[using], "ATOMIC_REQUESTS", True)

    BaseHandler().make_view_atomic(view)(rf.get("/"))

    assert visible(*BOTH) == [101, 101]


@pytest.mark.parametrize("outer", ["bank_a", "bank_b"])
def test_block_inside_plain_atomic_is_refused(outer):
    with transaction.atomic(using=outer):
        with pytest.raises(InvalidArgument, match="ATOMIC_DATABASES"), distributed_atomic(*BOTH):
            pytest.fail("the block ran")
        add(outer)

    assert visible(outer) == [101]


@pytest.mark.parametrize(
    ("aliases", "options", "message"),
    [
        ((), {}, "got none"),
        ((["default", "bank_a"],), {}, "separate arguments"),
        (("default", "bank-a"), {}, "bank_a"),
        ((), {"using": "default"}, "without using="),
        (BOTH, {"deadlin": 1}, "deadline"),
        (BOTH, {"deadline": -1}, "deadline"),
    ],
)
def test_bad_arguments_are_refused(aliases, options, message):
    with pytest.raises(InvalidArgument, match=message), distributed_atomic(*aliases, **options):
        pytest.fail("the block ran")


def test_async_function_is_refused():
    async def view(request): ...

    with pytest.raises(InvalidArgument, match="sync_to_async"):
        distributed_atomic(*BOTH)(view)


@pytest.mark.parametrize(
    "wait", [partial(pass_time, 0.3), partial(execute, "bank_a", "SELECT pg_sleep(600)")]
)
def test_deadline_aborts(wait):
    with pytest.raises(TransactionAborted, match="deadline"):
        with distributed_atomic(*BOTH, deadline=0.2):
            add(*BOTH)
            wait()

    assert visible(*BOTH) == [100, 100]


def test_server_frees_the_rows_of_a_caller_that_is_stuck_past_its_deadline():
    lock_row = partial(execute, "bank_a", "SELECT id FROM ledger FOR UPDATE SKIP LOCKED")
    with pytest.raises(TransactionAborted), distributed_atomic(*BOTH, deadline=0.5):
        add(*BOTH)
        until(lambda: elsewhere(lock_row))


def test_default_deadline_does_not_limit_the_blocks_code(settings):
    ours = settings.COORDINATION
    settings.COORDINATION = ours | {"TRANSACTIONS": ours["TRANSACTIONS"] | {"DEADLINE": 3}}

    with distributed_atomic(*BOTH) as tx:
        tx.enlist("test.b.add", cents=1)
        add(*BOTH)
        execute("bank_a", "SELECT pg_sleep(3.6)")

    assert visible(*BOTH, "bank_b") == [101, 101, 101]


def test_atomic_on_one_database_is_a_savepoint_in_all():
    with distributed_atomic(*BOTH):
        with suppress(KeyError), transaction.atomic():
            add(*BOTH, cents=10)
            with distributed_atomic("bank_b"):
                add("bank_b", cents=10)
            raise KeyError
        with transaction.atomic(savepoint=False), distributed_atomic(*BOTH):
            add(*BOTH)

    assert visible(*BOTH, "bank_b") == [101, 101, 100]


def test_other_databases_can_be_read_after_set_rollback():
    with distributed_atomic(*BOTH):
        add(*BOTH)
        transaction.set_rollback(True)
        assert amount("bank_a") == 101

    assert visible(*BOTH) == [100, 100]


@pytest.mark.parametrize(("is_marked", "balance"), [(False, 101), (True, 100)])
def test_clearing_a_failed_level_keeps_another_databases_own_mark(is_marked, balance):
    with distributed_atomic(*BOTH):
        add(*BOTH)
        transaction.set_rollback(is_marked, using="bank_a")
        with suppress(KeyError), transaction.atomic(savepoint=False):
            raise KeyError
        transaction.set_rollback(False)

    assert visible(*BOTH) == [balance, balance]


def test_sqlite_write_that_bypasses_djangos_cursor_takes_part():
    with distributed_atomic("default", LITE):
        add("default")
        connections[LITE].connection.execute("UPDATE ledger SET amount = 5")

    assert recorded().get().branches.get(using=LITE).actual == "committed"


def test_branch_is_prepared_by_the_sessions_usual_role(monkeypatch):
    owners = []
    read_owners = partial(execute, "default", "SELECT owner = current_user FROM pg_prepared_xacts")
    at_step(monkeypatch, DECIDED, lambda: owners.extend(elsewhere(read_owners)))

    with committing_in_order(*BOTH):
        add(*BOTH)
        execute("bank_a", "GRANT INSERT ON concord_witness, concord_commit TO pg_database_owner")
        execute("bank_a", "SET LOCAL ROLE pg_database_owner")
    execute("bank_a", "REVOKE INSERT ON concord_witness, concord_commit FROM pg_database_owner")

    assert owners == [(True,)]


@pytest.mark.parametrize("has_tombstone", [False, True])
def test_branch_that_its_database_has_lost_is_not_reported_as_applied(
    monkeypatch, has_tombstone, request
):
    if has_tombstone:
        request.getfixturevalue("through_coordinator")

    def lose():
        own = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
        branches = execute("bank_a", own)
        sweep_prepared("bank_a")
        for (branch_gid,) in branches if has_tombstone else ():
            witness_rows.write_tombstone("bank_a", branch_gid)

    at_step(monkeypatch, DECIDED, lambda: elsewhere(lose))

    with pytest.raises(OutcomeUnknown, match="has lost its part"), committing_in_order(*BOTH):
        add(*BOTH)
        transaction.on_commit(pytest.fail)

    assert recorded().get().heuristic == "mixed"
