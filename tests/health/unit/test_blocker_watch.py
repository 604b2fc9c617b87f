"""When waiting sessions count as blocked."""

from coordination.health.rules.database_problems import BlockerWatch


def waiter(pid, blocker, *, is_concords=True):
    return {"pid": pid, "blockers": [blocker], "waited_ms": 2_000, "is_concords": is_concords}


def blamed(*samples):
    """Return the blocking pids after samples of (waiters, id of pid 1's transaction), 5 s apart."""
    watch = BlockerWatch()
    for index, (waiters, transaction) in enumerate(samples):
        other_role = {"pid": 1, "id": transaction, "user": "dba", "application": "", "age_ms": None}
        watch.update(waiters, [other_role], index * 5_000)
    return [each.params["pid"] for each in watch.problems("default")]


def test_short_waits_behind_one_transaction_add_up_and_blame_the_end_of_the_chain():
    chain = [waiter(3, 2), waiter(2, 1, is_concords=False)]

    assert blamed(([waiter(4, 1)], "a"), ([], "a"), (chain, "a")) == [1]


def test_contention_and_the_waits_of_other_programs_are_no_problem():
    assert blamed(*(([waiter(2, 1)], each) for each in "abcd")) == []
    assert blamed(*[([waiter(2, 1, is_concords=False)], "a")] * 4) == []
