"""User code that a context can run in any process, and the notes that it leaves for the test."""

import json
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

from asgiref.sync import sync_to_async
from django.db.transaction import atomic
from django.utils.module_loading import import_string

from tests.support.waiting import until

CALLER = "caller ended"
TRANSACTION = "transaction ended"


@dataclass(frozen=True, kw_only=True)
class Program:
    """The user's code inside one transaction, and around it. This base class does nothing.

    A worker rebuilds the program from its fields, so define a subclass in `tests/support`, and
    give it only JSON values.
    """

    journal: str
    """The path of a new file, through which the program's threads and processes communicate."""

    def outside(self, proceed):
        """Run code around `proceed()`, which runs the transaction, and return its result."""
        return proceed()

    async def aoutside(self, proceed):
        """Async version of `outside`."""
        return await proceed()

    def inside(self):
        """Run code in the transaction. A context that retries calls this again."""

    async def ainside(self):
        """Async version of `inside`, for a transaction that synchronous code has opened."""
        await sync_to_async(self.inside)()

    def undo(self):
        """Undo `inside` as the compensation or cancellation of a step."""

    def note(self, what, value=None):
        """Append a JSON value to the journal."""
        with Path(self.journal).open("a") as file:
            file.write(json.dumps([what, value]) + "\n")

    def notes(self, what):
        """Return the values that any process has noted under `what`, oldest first."""
        path = Path(self.journal)
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [value for key, value in map(json.loads, lines) if key == what]

    def wait_for(self, *notes):
        """Wait until the journal has one of these notes."""
        until(lambda: any(map(self.notes, notes)), f"the journal has one of {notes}")


def dump(program):
    return {"class": _path_of(type(program)), "fields": asdict(program)}


def load(data):
    return import_string(data["class"])(**data["fields"])


@dataclass(frozen=True)
class Failure:
    """An exception, possibly of another process."""

    kind: type
    text: str


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What the program's caller has learned."""

    error: Failure | None
    """The exception of `outside`. For an atomic task or consumer, the one that its worker saved."""
    transactions: list[Failure | None]
    """The exception of each `atomic()`, `commit()` or `distributed_transaction()`, in order."""


def outcome_of(program):
    (error,) = _failures(program, CALLER)
    return Outcome(error=error, transactions=_failures(program, TRANSACTION))


def note_failure(program, what, kind, text):
    program.note(what, kind and [_path_of(kind), text])


@contextmanager
def recording(program, what):
    """Note how the block ends, and let its exception propagate."""
    try:
        yield
    except BaseException as error:
        note_failure(program, what, type(error), str(error))
        raise
    program.note(what)


def transact(program):
    """Run the program's transaction in a plain `atomic()`."""
    with recording(program, TRANSACTION), atomic():
        program.inside()


def call(program, transaction=transact):
    """Run the whole program."""
    with recording(program, CALLER):
        program.outside(lambda: transaction(program))


async def acall(program, transaction=None):
    """Async version of `call`. By default, the transaction runs through `sync_to_async`."""
    with recording(program, CALLER):
        await program.aoutside(lambda: (transaction or sync_to_async(transact))(program))


def _failures(program, what):
    return [note and Failure(import_string(note[0]), note[1]) for note in program.notes(what)]


def _path_of(kind):
    return f"{kind.__module__}.{kind.__qualname__}"
