"""Read or decide an outcome using only the Paxos quorum, without the coordinator's database."""

from coordination.consensus.core.types import Register
from coordination.consensus.stores.backends import registers_of
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.transactions.core.types import QUORUM_REGISTER, Outcome
from coordination.transactions.registers import paxos_votes


def read_outcome(gid: str, quorum: QuorumSpec) -> Outcome | None:
    """Return the transaction's outcome, or None if it is undecided.

    Raises StoreUnavailable, OutcomeUnknown or RegisterForgotten.
    """
    if quorum.branches:
        return paxos_votes.read_outcome(gid, quorum)
    stored = registers_of(QUORUM_REGISTER).read(_register(gid, quorum))
    return None if stored is None else Outcome(stored)


def force_outcome(gid: str, quorum: QuorumSpec, *, precommitted: bool) -> Outcome:
    """Make the Paxos quorum decide the transaction, and return the outcome that it stores.

    In a Paxos commit, propose a no vote for every branch that has not voted. In other protocols,
    propose commit if `precommitted` (in three-phase commit, a branch has recorded that all votes
    were yes), and otherwise abort. Raises the same errors as `read_outcome`.
    """
    if quorum.branches:
        return paxos_votes.force_outcome(gid, quorum)
    proposal = Outcome.COMMITTED if precommitted else Outcome.ABORTED
    return Outcome(registers_of(QUORUM_REGISTER).decide(_register(gid, quorum), proposal))


def _register(gid: str, quorum: QuorumSpec) -> Register:
    return Register(name=gid, period=quorum.period)
