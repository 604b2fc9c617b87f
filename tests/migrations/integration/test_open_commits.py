"""Reversing migration 0075 finishes the commits that need a database's records, or refuses."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache
from itertools import permutations

import psycopg
import pytest
from django.core.management import CommandError
from django.db import connections
from django.db.migrations.loader import MigrationLoader

from config.servers.ports import free_port
from coordination import conf, distributed_atomic
from coordination.kernel.transaction_ids import GID_RANDOM_BYTES, make_gid
from coordination.migrations import _open_commits
from coordination.runtime import clock
from coordination.transactions.block import decided_commit
from coordination.transactions.core.branch_names import BranchName
from coordination.transactions.core.deciding import CommitMember
from coordination.transactions.deciding import records
from coordination.transactions.deciding.records import CommitDetails
from tests.support.databases import ALIASES, PREPARED, replaced_database
from tests.support.scratch_databases import migrated_template
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

KEY = ("coordination", "0075_commit_records")


@pytest.fixture(autouse=True)
def private_databases(_django_db_helper):
    with ExitStack() as stack:
        for alias in ALIASES:
            stack.enter_context(replaced_database(alias, migrated_template()))
            stack.callback(roll_back_prepared, alias)
            sql(alias, "CREATE TABLE effect (name text)")
        yield


def connect(alias):
    name = connections[alias].settings_dict["NAME"]
    return psycopg.connect(os.environ["DATABASE_URL"], dbname=name, autocommit=True)


def sql(alias, statement):
    with connect(alias) as connection:
        cursor = connection.execute(statement)
        return [row[0] for row in cursor] if cursor.description else None


def roll_back_prepared(alias):
    for name in sql(alias, PREPARED):
        sql(alias, f"ROLLBACK PREPARED '{name}'")


def has_records_table(alias):
    return sql(alias, "SELECT to_regclass('concord_commit')") != [None]


@cache
def migration_and_state():
    loader = MigrationLoader(None)
    state = loader.project_state(KEY, at_end=False)
    _ = state.apps
    return loader.graph.nodes[KEY], state


def reverse(alias):
    migration, state = migration_and_state()
    with connections[alias].schema_editor() as editor:
        migration.unapply(state.clone(), editor)


def abandon(name, *, committed, aliases=ALIASES, node=None):
    """Leave a commit as a caller does that is killed after `committed` of its databases."""
    node = node or conf.current().node
    gid = make_gid(node, clock.time_ms() // 1000, os.urandom(GID_RANDOM_BYTES))
    members = tuple(
        CommitMember(
            alias=alias,
            identity=sql(alias, f"SELECT {records.IDENTITY}")[0],
            has_messages=alias == aliases[-1],
        )
        for alias in aliases
    )
    details = CommitDetails(
        gid=gid, name=name, members=members, limit_ms=30_000, by="a test",
        started_us=clock.time_ns() // 1000,
    )  # fmt: skip
    for seq, member in enumerate(members, start=1):
        branch = BranchName(
            gid=gid, seq=seq, decider_identity=members[0].identity, limit_ms=30_000,
            has_messages=member.has_messages, has_readers=False, tags=tuple(aliases), label=name,
        )  # fmt: skip
        unfinished = "ROLLBACK" if seq == 1 else f"PREPARE TRANSACTION '{branch}'"
        statements = [
            f"BEGIN; INSERT INTO effect VALUES ('{name}')",
            f"SELECT pg_advisory_xact_lock_shared({records.TABLE_LOCK})",
            records.insert_sql(gid, seq, f"'{details.to_json()}'"),
            "COMMIT" if seq <= committed else unfinished,
        ]
        sql(member.alias, ";".join(statements))


def commit(name):
    with distributed_atomic(*ALIASES):
        for alias in ALIASES:
            with connections[alias].cursor() as cursor:
                cursor.execute("INSERT INTO effect VALUES (%s)", [name])


def check_finished(names, aliases=ALIASES):
    for alias in aliases:
        assert sql(alias, PREPARED) == []
        assert sql(alias, "SELECT name FROM effect ORDER BY name") == names


@contextmanager
def unreachable(alias):
    connections[alias].close()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(connections[alias].settings_dict, "PORT", free_port())
        yield


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("order", list(permutations(ALIASES)), ids="-".join)
def test_first_reverse_finishes_and_imports_the_commits(order):
    for name, committed in (("undecided", 0), ("decided", 1), ("half", 2)):
        abandon(name, committed=committed)
    commit("whole")

    reverse(order[0])

    check_finished(["decided", "half", "whole"])
    outcomes = sql("default", "SELECT outcome FROM concord_transaction ORDER BY outcome")
    assert outcomes == ["aborted"] + ["committed"] * 3
    commit("without the table")
    for alias in order[1:]:
        reverse(alias)
    check_finished(["decided", "half", "whole", "without the table"])
    assert not any(map(has_records_table, ALIASES))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("committed", [0, 1])
@pytest.mark.parametrize(("alias", "down"), [("default", "bank_b"), ("bank_b", "default")])
def test_reverse_refuses_while_a_member_is_down(alias, down, committed, monkeypatch):
    monkeypatch.setattr(_open_commits, "RECOVERY_S", 0)
    abandon("order", committed=committed)

    with unreachable(down), pytest.raises(CommandError, match=f"'{down}' is unreachable"):
        reverse(alias)

    assert has_records_table(alias)
    reverse(alias)
    check_finished(["order"] * committed)


@pytest.mark.parametrize("is_migrated", [False, True])
def test_reverse_refuses_if_an_alias_leads_to_another_database(is_migrated):
    abandon("order", committed=2)

    with replaced_database("bank_b", migrated_template() if is_migrated else "template1"):
        with pytest.raises(CommandError, match="'bank_b' is not the writable database"):
            reverse("default")

    reverse("default")
    check_finished(["order"])


def test_reverse_waits_for_another_node_and_then_needs_no_import(monkeypatch):
    monkeypatch.setattr(_open_commits, "WAIT_S", 0)
    monkeypatch.setattr(_open_commits, "PAGE", 1)
    abandon("earlier", committed=3, node="other")
    abandon("order", committed=2, node="other")

    with pytest.raises(CommandError, match="waits for node 'other'"):
        reverse("default")

    sql("bank_b", f"COMMIT PREPARED '{sql('bank_b', PREPARED)[0]}'")
    for alias in ALIASES:
        reverse(alias)
    assert not any(map(has_records_table, ALIASES))


def test_reverse_needs_no_history_in_the_coordinator():
    banks = ALIASES[1:]
    abandon("order", committed=1, aliases=banks)

    with replaced_database("default"):  # as after `migrate coordination zero`
        for alias in banks:
            reverse(alias)

    check_finished(["order"], banks)


def test_database_without_such_commits_needs_no_other():
    with unreachable("bank_b"):
        reverse("default")

    assert not has_records_table("default")


def test_reverse_waits_for_a_block_that_has_seen_the_table(monkeypatch):
    is_paused = threading.Event()
    may_continue = threading.Event()
    waiters = """SELECT pid FROM pg_stat_activity
        WHERE wait_event = 'advisory' AND datname = current_database()"""

    def pause_once(failpoint):
        if failpoint == "tx.begin.before" and not is_paused.is_set():
            is_paused.set()
            may_continue.wait(60)

    def run_and_close(function, argument):
        try:
            function(argument)
        finally:
            connections.close_all()

    migration_and_state()
    monkeypatch.setattr(decided_commit, "hit", pause_once)
    with ThreadPoolExecutor() as threads:
        paused = threads.submit(run_and_close, commit, "paused")
        assert is_paused.wait(60)
        reversal = threads.submit(run_and_close, reverse, "default")
        until(lambda: reversal.done() or sql("default", waiters))
        commit("meanwhile")
        may_continue.set()

    paused.result()
    reversal.result()
    check_finished(["meanwhile", "paused"])
    assert not has_records_table("default")
