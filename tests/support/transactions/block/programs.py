"""Random programs of nested blocks on two tables, which may be in one database or in two."""

import random
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import count

from django.db import Error, InternalError, connections, transaction

from coordination import StoreUnavailable, distributed_atomic
from coordination.connections.django_db import atomic_blocks
from tests.support.queues.consumption import drained
from tests.support.transactions.ledger import execute

SIDES = (0, 1)
#: The fewest and the most steps in a body, by its depth.
BODY_SIZES = [(2, 6), (1, 4), (0, 3), (0, 1), (0, 0)]
#: The weight of each kind of step, which is a method of `Run`.
COMMON = {"write": 12, "atomic": 6, "distributed_atomic": 2, "hook": 4}
OPTIONAL = {
    "read": 2,
    "publish": 3,
    "fail": 2,
    "duplicate": 1,
    "dangling_key": 0.5,
    "swallow": 3,
    "set_rollback": 1,
    "get_rollback": 1,
    "manual_savepoint": 3,
    "raw_duplicate": 1,
    "clear_rollback": 2,
    "swallowed_duplicate": 1,
    "swallowed_raw": 1,
}
#: Without ATOMIC_DATABASES, these steps act on the one database that they name.
NEED_SETTING = {
    "swallow",
    "swallowed_duplicate",
    "swallowed_raw",
    "manual_savepoint",
    "set_rollback",
    "get_rollback",
    "clear_rollback",
}
#: These steps can go on after a failed statement, which SQLite allows and PostgreSQL does not.
NEED_ONE_ENGINE = {"raw_duplicate", "swallowed_raw", "clear_rollback"}
_BLOCK_FLAGS = {
    "no_savepoint": 0.15,
    "durable": 0.05,
    "rolls_back": 0.15,
    "raises": 0.25,
    "swallows": 0.9,
}
#: The steps that have a body, and the probability of each of their flags.
FLAGS = {
    "atomic": _BLOCK_FLAGS,
    "distributed_atomic": _BLOCK_FLAGS | {"names_one": 0.3},
    "hook": {"robust": 0.3},
    "manual_savepoint": {"rolls_back": 0.5, "changes_alias": 0.5},
    "swallow": {},
}

_numbers = count(1)


@dataclass(frozen=True, kw_only=True)
class Step:
    kind: str
    number: int
    side: int
    flags: list[str]
    body: list[Step]

    def __str__(self):
        head = " ".join([f"{self.number}: {self.kind}({self.side})", *self.flags])
        return "\n".join([head, *map(str, self.body)]).replace("\n", "\n    ")


def generate(seed, *, without=()):
    """Return an outermost block. It uses only some kinds of steps, so that these meet often."""
    rng = random.Random(seed)
    numbers = count(1)
    share = rng.choice([0.2, 0.6])
    chosen = [kind for kind in OPTIONAL if rng.random() < share and kind not in without]
    weights = COMMON | {kind: OPTIONAL[kind] for kind in chosen}

    def step(kind, depth):
        size = rng.randint(*BODY_SIZES[depth])
        kinds = rng.choices(list(weights), list(weights.values()), k=size * (kind in FLAGS))
        scale = 1 if depth else 0.3  # an outermost rollback hides what the inner blocks did
        chances = FLAGS.get(kind, {})
        return Step(
            kind=kind,
            number=next(numbers),
            side=rng.choice(SIDES),
            flags=[flag for flag in chances if rng.random() < chances[flag] * scale],
            body=[step(inner, depth + 1) for inner in kinds],
        )

    return step(rng.choice(["atomic", "atomic", "distributed_atomic"]), 0)


def written(kind, side, *body, flags=""):
    """Return a step of a fixed program."""
    return Step(kind=kind, number=next(_numbers), side=side, flags=flags.split(), body=list(body))


def create_table(using, side):
    parent = f"parent int REFERENCES side_{side} (id) DEFERRABLE INITIALLY DEFERRED"
    execute(using, f"CREATE TABLE side_{side} (id int PRIMARY KEY, {parent})")
    execute(using, f"INSERT INTO side_{side} VALUES (0, NULL)")


@dataclass
class Result:
    events: list = field(default_factory=list)
    """The reads, hooks and exception classes in order, each with the number of its step."""
    rows: list = field(default_factory=list)
    messages: list = field(default_factory=list)


class Run:
    """Runs a program as it is written. `aliases` has the database of each side's table."""

    def __init__(self, aliases, queue):
        self.aliases = aliases
        self.queue = queue
        self.depth = 0
        self.result = Result()

    def result_of(self, program):
        """Run the program, and then remove its rows and messages."""
        self._catch(program, self._run, [program])
        assert not atomic_blocks.open_aliases()
        for side, using in enumerate(self.aliases):
            assert transaction.get_autocommit(using)
            rows = execute(using, f"DELETE FROM side_{side} WHERE id > 0 RETURNING id")
            self.result.rows.append(sorted(rows))
        self.result.messages = sorted(message.body for message in drained(self.queue))
        return self.result

    def _run(self, steps):
        for step in steps:
            getattr(self, step.kind)(step, self.aliases[step.side])

    def _note(self, step, value):
        self.result.events.append((step.number, value))

    def _catch(self, step, call, *args):
        """Return whether `call` raised an error, and note its class."""
        try:
            call(*args)
        except (Error, ArithmeticError, RuntimeError) as error:
            self._note(step, type(error))
            return True
        return False

    def _save(self, step, using, key, parent=None):
        with transaction.mark_for_rollback_on_error(using):  # as `Model.save()` does
            execute(using, f"INSERT INTO side_{step.side} VALUES (%s, %s)", key, parent)

    def _block(self, step, using, **options):
        if step.kind == "atomic":
            return transaction.atomic(using, **options)
        aliases = [using] if "names_one" in step.flags else self.aliases
        return distributed_atomic(*aliases, **options)

    def _run_block(self, step, using):
        savepoint = "no_savepoint" not in step.flags
        block = self._block(step, using, savepoint=savepoint, durable="durable" in step.flags)
        with _silent_about_discarded_writes(), block:
            self.depth += 1
            try:
                self._run(step.body)
            finally:
                self.depth -= 1
            if "raises" in step.flags:
                self.fail(step, using)
            if "rolls_back" in step.flags:
                transaction.set_rollback(True, self.aliases[step.number % 2])
            if not self.depth:
                self._before_commit()

    def _before_commit(self):
        """Run as the last line of an outermost block."""

    # The steps

    def atomic(self, step, using):
        if "swallows" in step.flags:
            self._catch(step, self._run_block, step, using)
        else:
            self._run_block(step, using)

    distributed_atomic = atomic

    def write(self, step, using):
        self._save(step, using, step.number)

    def duplicate(self, step, using):
        self._save(step, using, 0)

    def raw_duplicate(self, step, using):
        execute(using, f"INSERT INTO side_{step.side} VALUES (0, NULL)")

    def swallowed_duplicate(self, step, using):
        self._catch(step, self.duplicate, step, using)

    def swallowed_raw(self, step, using):
        self._catch(step, self.raw_duplicate, step, using)

    def dangling_key(self, step, using):
        self._save(step, using, step.number, parent=-1)

    def read(self, step, using):
        self._note(step, execute(using, f"SELECT id FROM side_{step.side} ORDER BY id"))

    def publish(self, step, using):
        # After a swallowed raw error, the class depends on whether the queue's database had it.
        with transaction.mark_for_rollback_on_error(using):
            try:
                self.queue.publish(step.number)
            except StoreUnavailable as error:
                raise InternalError from error

    def fail(self, step, using):
        raise ArithmeticError(step.number)

    def swallow(self, step, using):
        self._catch(step, self._run, step.body)

    def set_rollback(self, step, using):
        transaction.set_rollback(True, using)

    def clear_rollback(self, step, using):
        transaction.set_rollback(False, using)

    def get_rollback(self, step, using):
        self._note(step, transaction.get_rollback(using))

    def hook(self, step, using):
        def run_hook():
            self._note(step, "hook")
            self._run(step.body)

        transaction.on_commit(run_hook, using, robust="robust" in step.flags)

    def manual_savepoint(self, step, using):
        sid = connections[using].savepoint()
        if "changes_alias" in step.flags:
            using = self.aliases[1 - step.side]
        if self._catch(step, self._run, step.body) or "rolls_back" in step.flags:
            transaction.set_rollback(False, using)
            transaction.savepoint_rollback(sid, using)
        else:
            transaction.savepoint_commit(sid, using)


@contextmanager
def _silent_about_discarded_writes():
    """Hide an intended difference: after a swallowed error, Django rolls back silently."""
    try:
        yield
    except transaction.TransactionManagementError as error:
        if "rolled back its writes" not in str(error):
            raise


class PlainRun(Run):
    """The reference: Django's own `atomic()` on one database."""

    def _block(self, step, using, **options):
        return transaction.atomic(using, **options)

    def _before_commit(self):
        # The intended difference: Django runs the hooks although PostgreSQL rolls back silently.
        connection = connections[self.aliases[0]]
        if not atomic_blocks.can_commit(connection):
            connection.set_rollback(True)


class ExplicitRun(Run):
    """Makes every outermost block a `distributed_atomic()` on both databases."""

    def _block(self, step, using, **options):
        if self.depth:
            return super()._block(step, using, **options)
        return distributed_atomic(*self.aliases, **options)
