"""Concurrent calls on transaction rows agree on one outcome and never deadlock."""

import json
import random
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from django.db import connection, transaction

from coordination.base.observer.tables import Event
from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement
from coordination.transactions.core.types import ROW_REGISTER, BranchBallot, Form, Outcome, Vote
from coordination.transactions.stores.postgresql.store import BEGIN, DECIDE, VOTE
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.threads import at_once, disconnected
from tests.support.transactions import rows
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TRANSACTIONS, BRANCHES, NO_SHARE, REPEAT_SHARE = 4_000, 2, 0.05, 0.2
PER_COMMIT = 20
GAPS = """
SELECT name FROM concord_event GROUP BY name
HAVING max(version) <> count(*) OR count(*) FILTER (WHERE kind = 'transaction.decided') <> 1"""
COMMITTED_AGAINST_A_NO = """
SELECT gid FROM concord_transaction t WHERE outcome = 'committed'
AND EXISTS (SELECT FROM concord_branch b WHERE b.transaction_id = t.gid AND vote <> 'yes')"""

Told = tuple[str, str | None, bool]
"""A gid, the outcome that a call returned, and whether that call decided it."""


def groups(statements: Sequence[tuple[str, Statement]]) -> Iterator[list[tuple[str, Statement]]]:
    """Group calls into database transactions, in the gid order that the functions require."""
    for start in range(0, len(statements), PER_COMMIT):
        yield sorted(statements[start : start + PER_COMMIT], key=lambda each: each[0])


def perform(statements: Sequence[tuple[str, Statement]]) -> list[Told]:
    told: list[Told] = []
    for group in groups(statements):
        replies = database.run("default", *(statement for _, statement in group))
        for (gid, _), reply in zip(group, replies, strict=True):
            outcome, _, decided_now, *_ = reply.rows[0]
            told.append((gid, outcome, decided_now))
    return told


def begin(gids: Sequence[str]) -> None:
    branches = [
        {
            "seq": seq,
            "participant": "test.rows",
            "node": "rows",
            "using": "bank_a",
            "mode": "xa",
            "form": Form.PREPARE,
            "args": {},
        }
        for seq in range(1, BRANCHES + 1)
    ]
    params = {
        "name": "rows",
        "protocol": "2pc",
        "node": "rows",
        "key": None,
        "digest": "d",
        "deadline_ms": 60_000,
        "resend_after_ms": 60_000,
        "mailbox": "",
        "then": None,
        "branches": json.dumps(branches),
        "by": rows.BY,
        "register": ROW_REGISTER,
        "period": None,
    }
    for start in range(0, len(gids), 500):
        database.run(
            "default",
            *(Statement(BEGIN, params | {"gid": gid}) for gid in gids[start : start + 500]),
        )


def votes(gids: Sequence[str], chance: random.Random) -> list[tuple[str, Statement]]:
    """Return every branch's vote in random order, with some no votes and some duplicates."""
    cast = []
    for gid in gids:
        for seq in range(1, BRANCHES + 1):
            vote = "no" if chance.random() < NO_SHARE else "yes"
            ballot = json.dumps([{"seq": seq, "vote": vote, "reason": "", "after_commit": False}])
            statement = Statement(VOTE, (gid, ballot, False, 60_000, rows.BY))
            cast += [(gid, statement)] * (2 if chance.random() < REPEAT_SHARE else 1)
    chance.shuffle(cast)
    return cast


def aborts(gids: Sequence[str], chance: random.Random) -> list[tuple[str, Statement]]:
    some = chance.sample(gids, len(gids) // 4)
    params = {
        "outcome": "aborted",
        "reason": "gave up",
        "force": False,
        "resend_after_ms": 60_000,
        "by": rows.BY,
        "from_register": False,
    }
    return [(gid, Statement(DECIDE, params | {"gid": gid})) for gid in some]


def test_four_voters_and_two_aborters_agree_on_every_one_of_4000_transactions() -> None:
    chance = random.Random(20)
    gids = [rows.new_gid() for _ in range(TRANSACTIONS)]
    begin(gids)
    cast = votes(gids, chance)
    calls: list[Callable[[], list[Told]]] = [partial(perform, cast[n::4]) for n in range(4)]
    calls += [partial(perform, aborts(gids, chance)) for _ in range(2)]

    told = [each for answers in at_once(*calls) for each in answers]

    outcomes = dict(Transaction.objects.values_list("gid", "outcome"))
    assert set(outcomes.values()) == {"committed", "aborted"}
    assert [each for each in told if each[1] not in (None, outcomes[each[0]])] == []
    assert sorted(gid for gid, _, decided_now in told if decided_now) == gids
    assert database.run("default", Statement(GAPS))[0].rows == []
    assert database.run("default", Statement(COMMITTED_AGAINST_A_NO))[0].rows == []
    assert Event.objects.filter(kind="branch.voted").count() == TRANSACTIONS * BRANCHES


# Another process prunes the ended transaction right after a begin has found it.
FORGETS_MEANWHILE = """
CREATE FUNCTION test_forget() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM concord_event e USING concord_transaction t
        WHERE e.name = t.gid AND t.digest = 'old';
    DELETE FROM concord_branch b USING concord_transaction t
        WHERE b.transaction_id = t.gid AND t.digest = 'old';
    DELETE FROM concord_transaction WHERE digest = 'old';
    RETURN NULL;
END $$;
CREATE TRIGGER test_forget AFTER INSERT ON concord_transaction EXECUTE FUNCTION test_forget()"""


def test_begin_recreates_a_transaction_that_is_pruned_concurrently() -> None:
    gid = rows.new_gid()
    rows.store().begin(rows.new(gid, digest="old"))
    with connection.cursor() as cursor:
        cursor.execute(FORGETS_MEANWHILE)
        try:
            assert rows.store().begin(rows.new(gid, digest="new")).created
        finally:
            cursor.execute("DROP FUNCTION test_forget CASCADE")
    assert rows.row(gid).digest == "new"


def test_claim_and_vote_in_different_branch_order_do_not_deadlock() -> None:
    gid, store = rows.begun(Form.PREPARE, Form.PREPARE), rows.store()
    ballots = [BranchBallot(seq=seq, vote=Vote.YES) for seq in (2, 1)]
    with ThreadPoolExecutor(2) as threads:
        with transaction.atomic(), connection.cursor() as cursor:
            lock = "SELECT FROM concord_branch WHERE transaction_id = %s AND seq = 1 FOR UPDATE"
            cursor.execute(lock, [gid])
            claiming = threads.submit(disconnected, partial(store.claim, gid, [1, 2]))
            until(lambda: waiting() == 1, "the claim to wait")
            vote = partial(store.vote, gid, ballots, by=rows.BY)
            voting = threads.submit(disconnected, vote)
            until(lambda: waiting() == 2, "the vote to wait")
        assert len(claiming.result(30)) == 2
        told = voting.result(30)
    assert told is not None
    assert told.outcome is Outcome.COMMITTED


def waiting() -> int:
    """Count the sessions waiting for a lock. PostgreSQL's statistics view is frozen inside a
    transaction.
    """
    sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = %s"
    name = connection.settings_dict["NAME"]
    count: int = database.run("bank_a", Statement(sql, (name,)))[0].rows[0][0]
    return count
