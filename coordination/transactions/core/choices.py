"""The values of the transaction models' columns, apart from `types` so that models load fast."""

from enum import StrEnum

BLOCK_PARTICIPANT = "concord.atomic:"
"""With a database's alias, the participant of the writes of a `distributed_atomic()` block."""
ROW_REGISTER = "database"
"""The value of a transaction's `register` (where its commit or abort decision is stored) that
selects the transaction's own row in the coordinator's database.
"""


class Outcome(StrEnum):
    """A transaction's final decision: committed or aborted."""

    COMMITTED = "committed"
    ABORTED = "aborted"


class Vote(StrEnum):
    """A participant's reply to a prepare request."""

    YES = "yes"
    NO = "no"
    READ_ONLY = "read_only"
    """The branch changed nothing, has released its locks and does not need to be finished."""


class ActualOutcome(StrEnum):
    """How a branch really finished.

    A HEURISTIC value means that the branch did, or may have done, the opposite of the transaction's
    decided outcome.
    """

    COMMITTED = "committed"
    ABORTED = "aborted"
    READ_ONLY = "read_only"
    HEURISTIC_COMMIT = "heuristic_commit"
    HEURISTIC_ROLLBACK = "heuristic_rollback"
    HEURISTIC_HAZARD = "heuristic_hazard"

    @property
    def heuristic(self) -> bool:
        return self.value.startswith("heuristic_")


class Heuristic(StrEnum):
    """Whether and how branches finished contrary to the transaction's decided outcome.

    For example, an operator may have run ROLLBACK PREPARED on a branch of a committed transaction.
    """

    NONE = ""
    COMMIT = "commit"
    ROLLBACK = "rollback"
    MIXED = "mixed"
    HAZARD = "hazard"


class Mode(StrEnum):
    """How a participant's work is made atomic with the rest of the transaction."""

    XA = "xa"
    """Run the work in one PostgreSQL transaction, which waits in PREPARE TRANSACTION for the
    decision.
    """
    TCC = "tcc"
    """Reserve, then confirm or cancel. Works on PostgreSQL and SQLite."""
    HTTP = "http"
    """Prepare, then commit or cancel, in a service that is called over HTTP."""
    SAGA = "saga"
    """Commit immediately, and compensate after an abort. Works on PostgreSQL and SQLite."""


class Form(StrEnum):
    """The role of a branch (one participant's part of a transaction) in the commit protocol.

    The role determines when the branch runs, and whether its own commit decides the outcome.
    """

    PREPARE = "prepare"
    """An ordinary branch: it prepares, votes, and commits or rolls back after the decision."""
    LAST = "last"
    """Runs after all other branches have voted, and writes the transaction's outcome in its own
    commit (the "last agent" optimization).
    """
    ONE_PHASE = "one_phase"
    """The transaction's only branch, so its own commit is the decision. A witness row, written in
    that commit, proves that the commit happened.
    """
    PIVOT = "pivot"
    """A saga's point of no return: the saga commits if this step commits.

    Once all other votes are in, this step may already have committed, so only its own vote can
    decide the outcome.
    """
    FORWARD = "forward"
    """A saga step that follows the pivot (the deciding step).

    It does not vote, and runs only after the saga has committed.
    """


class RecordState(StrEnum):
    """The displayed state of a transaction."""

    VOTING = "voting"
    """The transaction is undecided.

    There is no separate state for "in doubt". Code that reads the record derives that from how long
    a branch has been prepared.
    """
    APPLYING = "applying"
    """The outcome is commit, but not every branch has reported that it finished."""
    UNDOING = "undoing"
    """The outcome is abort, but not every branch has reported that it finished."""
    COMMITTED = "committed"
    ABORTED = "aborted"
    HEURISTIC = "heuristic"
    """The transaction has ended, but at least one branch did, or may have done, the opposite of the
    decided outcome.
    """
