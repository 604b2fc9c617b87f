"""A task exists only if its transaction commits, and sees that commit, wherever the code runs.

A cell's id is `CONTEXT-LEVEL-POOLER-DATABASES-STORE-SAVEPOINT-ENDING`. `Enqueuer` has the program.
"""

import random
import secrets
from dataclasses import dataclass
from itertools import product

import pytest

from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.rollbacks import SAVEPOINTS
from tests.support.django_tasks.enqueuer import BACKENDS, EARLIER_KEYS, Enqueuer

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

FACTORS = {
    "name": list(CONTEXTS),
    "level": ["read_committed", "repeatable_read", "serializable"],
    "pooler": ["direct", "pooled"],
    "databases": ["one", "two"],
    "store": list(BACKENDS),
    "savepoint": list(SAVEPOINTS),
    "ending": ["commit", "rollback"],
}


@dataclass(frozen=True)
class Cell:
    name: str
    level: str = "read_committed"
    pooler: str = "direct"
    databases: str = "one"
    store: str = "database"
    savepoint: str = "savepoint_rollback"
    ending: str = "commit"

    def __str__(self):
        return "-".join(vars(self).values())

    @property
    def context(self):
        return CONTEXTS[self.name]

    @property
    def is_possible(self):
        context = self.context
        if self.databases == "two" and not context.is_atomic_block:
            return False
        if self.databases == "one" and len(context.databases) > 1:
            return False
        if self.store == "redis" and not context.has_hooks:
            return False  # the outbox needs `on_commit()`
        return self.ending == "commit" or context.step != "decided"  # which retries for ever


USUAL = [
    Cell("view"),
    Cell("async_view", store="redis", savepoint="atomic", ending="rollback"),
    Cell("test_case", store="redis"),
    Cell("prepared_participant"),
    Cell("block", "repeatable_read", "pooled", "two"),
    Cell("thread", "serializable", "pooled"),
]


def all_cells():
    """Cover each context at each level, direct and pooled, and with a rollback."""
    chance = random.Random(1)
    cells = set(USUAL)
    for name, level in product(FACTORS["name"], FACTORS["level"]):
        variants = [Cell(name, level, *rest) for rest in product(*list(FACTORS.values())[2:])]
        possible = [cell for cell in variants if cell.is_possible]
        groups = [
            [cell for cell in possible if (cell.ending, cell.pooler) == ("commit", "direct")],
            [cell for cell in possible if (cell.ending, cell.pooler) == ("commit", "pooled")],
            [cell for cell in possible if cell.ending == "rollback"],
        ]
        cells.update(chance.choice(group) for group in groups if group)
    # Workers restart when the settings change.
    return sorted(cells, key=lambda cell: (cell.level, cell.pooler, cell.databases, str(cell)))


CASES = [
    pytest.param(
        cell, id=str(cell), marks=[pytest.mark.cases(quick="all")] if cell in USUAL else []
    )
    for cell in all_cells()
]


@pytest.mark.guarantee(name="unique-tasks")
@pytest.mark.cases(ci=12)
@pytest.mark.parametrize("cell", CASES)
def test_tasks_follow_the_callers_transaction(cell, contexts, default_level, settings, tmp_path):
    context = cell.context
    level = cell.level.replace("_", " ")
    default_level.set(level)
    settings.TASKS = settings.TASKS | BACKENDS
    is_listed = cell.databases == "two" and len(context.databases) == 1
    listed = {"ATOMIC_DATABASES": ["default", "bank_a"]} if is_listed else {}
    contexts.configure(pooled=cell.pooler == "pooled", **listed)
    program = Enqueuer(
        journal=str(tmp_path / "journal"),
        store=cell.store,
        queue=secrets.token_hex(6),
        savepoint=cell.savepoint,
        ending=cell.ending,
        other_databases=["bank_a"] if cell.databases == "two" else [],
    )

    if context.is_rolled_back:
        outcome = contexts.run(cell.name, program)
    else:
        program.enqueue_earlier()
        outcome = contexts.run(cell.name, program, meanwhile=program.race)
        program.run_remaining()

    assert program.notes("enqueued"), outcome
    assert (outcome.transactions[-1] is None) == (cell.ending == "commit"), outcome
    assert program.notes("level")[0] == level
    joins = level != "serializable" or context.is_rolled_back
    check_joins(program, joins=joins)
    if not context.is_rolled_back:
        check_open_transaction(program, joins=joins)
    check_ended_transaction(program)


def check_joins(program, *, joins):
    (earlier,) = program.notes("earlier")
    ids = program.notes("enqueued")[0]

    assert (ids["joined"] == earlier["joined"]) == joins
    assert (ids["new again"] == ids["new"]) == joins


def check_open_transaction(program, *, joins):
    """Check that no new task was visible, and that only a lasting join kept a task back."""
    (earlier,) = program.notes("earlier")
    (seen,) = program.notes("before the end")

    assert seen["messages"] == len(EARLIER_KEYS)
    assert seen["rows"] == {
        earlier["joined"]: ["READY", None] if joins else ["SUCCESSFUL", []],
        earlier["released"]: ["SUCCESSFUL", []],
    }


def check_ended_transaction(program):
    """Check that exactly the committed tasks have run, and have seen their changes."""
    (earlier,) = program.notes("earlier")
    (rows,) = program.notes("after the end")
    expected = {id_: ["SUCCESSFUL", []] for id_ in earlier.values()}
    if program.ending == "commit":
        for label, id_ in program.notes("enqueued")[-1].items():
            expected[id_] = ["SUCCESSFUL", [label.removesuffix(" again")]]

    assert rows == expected
