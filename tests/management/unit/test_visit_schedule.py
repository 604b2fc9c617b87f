"""The sweeper connects to a visited database only when that may find work."""

from dataclasses import replace

import pytest

from coordination.connections.visits import make_plan
from coordination.management.visiting.schedule import PollResult, VisitedDatabase

QUIET = PollResult(
    server_id="1",
    name="north",
    inserts={"north": 7},
    updates={"north": 3},
    in_use=(),
    counts_writes=True,
    due_databases={},
    tables=(),
    due_in_s={},
)


def polled(result=QUIET):
    database = VisitedDatabase(alias="north", address="db:5432", name="north", rivals=40)
    database.begin_poll(0)
    database.record_poll(result, 0)
    database.record_server(result, "db:5432", 0)
    return database


@pytest.mark.parametrize(
    ("news", "now", "is_due"),
    [
        ({}, 9, False),
        ({}, 10, True),
        ({"inserts": {"north": 8}}, 1, False),
        ({"inserts": {"north": 8}}, 2, True),
        ({"server_id": "another server behind the same pooler"}, 1, True),
    ],
)
def test_poll_of_a_neighbor_decides_the_next_visit(news, now, is_due):
    database = polled()
    database.record_server(replace(QUIET, **news), "db:5432", now)

    assert database.needs_poll(now) is is_due


@pytest.mark.parametrize(
    ("own_poll", "news", "due_at"),
    [
        ({}, {}, 170),
        ({}, {"inserts": {"north": 8}}, 12),
        ({}, {"updates": {"north": 4}}, 20),
        ({}, {"in_use": ["north"]}, 20),
        ({"counts_writes": False}, {}, 20),
        ({"due_in_s": {"outbox": 30}}, {}, 40),
    ],
)
def test_database_skips_turns_only_while_it_cannot_have_new_work(own_poll, news, due_at):
    def is_due(now):
        database.record_server(replace(QUIET, **news), "db:5432", now)
        return database.needs_poll(now)

    database = polled()
    database.begin_poll(10)
    database.record_poll(replace(QUIET, **own_poll), 10)

    assert next(filter(is_due, range(11, 200))) == due_at


def test_postponed_work_is_visited_when_it_is_due():
    database = polled(replace(QUIET, due_in_s={"outbox": 4}))
    database.record_server(QUIET, "db:5432", 3.5)

    assert not database.needs_poll(3.5)
    assert database.needs_poll(4)


def test_prepared_branch_is_found_in_a_database_that_was_never_reached():
    database = VisitedDatabase(alias="south", address="db:5432", name="south", rivals=40)
    result = replace(QUIET, due_databases={"recovery": ["south"], "orphans": ["north"]})

    assert database.record_server(result, "db:5432", 0) == ["recovery"]
    assert database.record_server(result, "other:5432", 0) == []


def test_plan_keeps_the_first_distinct_databases_of_each_server():
    targets = {"a": "one/x", "twin": "one/x", "b": "one/y", "c": "one/z", "d": "two/x"}
    databases = {
        alias: {"HOST": target.split("/")[0], "PORT": 5432, "NAME": target}
        for alias, target in targets.items()
    }

    assert make_plan(list(databases), databases, kept_max=2).kept == {"a", "b", "d"}
