"""A Celery task is sent if and only if its transaction commits, wherever the code runs.

A cell's id is `CONTEXT-LEVEL-POOLER-DATABASES-SAVEPOINT-ENDING`. `Sender` has the program.
"""

import random
import secrets
from dataclasses import dataclass
from itertools import product

import pytest

from coordination.celery_outbox.signals import task_cancelled
from coordination.celery_outbox.tables import CeleryMessage
from tests.support.celery_outbox.in_process import effects, sweep
from tests.support.celery_outbox.sender import TASK, WAYS, Sender
from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.rollbacks import SAVEPOINTS
from tests.support.databases import ALIASES
from tests.support.waiting import BEFORE_EXPIRY_S, until

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

FACTORS = {
    "name": list(CONTEXTS),
    "level": ["read_committed", "repeatable_read", "serializable"],
    "pooler": ["direct", "pooled"],
    "databases": ["one", "two"],
    "savepoint": list(SAVEPOINTS),
    "ending": ["commit", "rollback"],
}


@dataclass(frozen=True)
class Cell:
    name: str
    level: str = "read_committed"
    pooler: str = "direct"
    databases: str = "one"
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
        if context.is_rolled_back:
            return False  # a TestCase bypasses the outbox
        if self.databases == "two" and not context.is_atomic_block:
            return False
        if self.databases == "one" and len(context.databases) > 1:
            return False
        return self.ending == "commit" or context.step != "decided"  # which retries for ever


USUAL = [
    Cell("atomic_request"),
    Cell("async_view", savepoint="atomic", ending="rollback"),
    Cell("async_to_sync_in_atomic"),
    Cell("prepared_participant"),
    Cell("block", pooler="pooled", databases="two"),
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
    pytest.param(cell, id=str(cell), marks=[pytest.mark.cases(ci="all")] if cell in USUAL else [])
    for cell in all_cells()
]


@pytest.mark.cases(ci=10)
@pytest.mark.parametrize("cell", CASES)
def test_tasks_follow_the_callers_transaction(cell, contexts, default_level, tmp_path, request):
    request.addfinalizer(lambda: task_cancelled.disconnect(dispatch_uid=TASK))
    context = cell.context
    level = cell.level.replace("_", " ")
    default_level.set(level)
    is_listed = cell.databases == "two" and len(context.databases) == 1
    listed = {"ATOMIC_DATABASES": ["default", "bank_a"]} if is_listed else {}
    contexts.configure(pooled=cell.pooler == "pooled", CELERY_OUTBOX=[TASK], **listed)
    program = Sender(
        journal=str(tmp_path / "journal"),
        queue=secrets.token_hex(6),
        savepoint=cell.savepoint,
        ending=cell.ending,
        other_databases=["bank_a"] if cell.databases == "two" else [],
    )

    outcome = contexts.run(cell.name, program)

    is_committed = cell.ending == "commit"
    assert program.notes("level")[0] == level
    assert program.notes("before the end") == [[]], outcome
    assert (outcome.transactions[-1] is None) == is_committed, outcome
    assert effects() == ["sender"] * is_committed
    expected = [f"kept {way}" for way in WAYS] * is_committed
    if not context.has_hooks and context.start_worker:  # another process has committed
        sweep()
    until(lambda: states_of(program) == ["sent"] * len(expected), within_s=BEFORE_EXPIRY_S)
    assert sorted(program.waiting()) == sorted(expected)
    whens = ["undone"] if is_committed else ["undone", "kept"]
    cancelled = {f"{when} {way}" for when in whens for way in (*WAYS, "successor")}
    until(lambda: set(program.notes("cancelled")) == cancelled)


def states_of(program):
    rows = CeleryMessage.objects.filter(queue=program.queue).values_list("state", flat=True)
    return [state for using in ALIASES for state in rows.using(using)]
