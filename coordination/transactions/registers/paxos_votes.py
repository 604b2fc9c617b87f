"""Store and read the branch votes of a Paxos commit, in the quorum of COORDINATION["CONSENSUS"].

Each vote is a value that can be written only once (a register). A yes vote is the register's
`opening` value, which may skip the first phase of Paxos. It is therefore stored in one round trip
to a majority. A process that can wait no longer for a branch's vote proposes a no vote in its
place.
"""

from collections.abc import Iterable, Mapping, Sequence

from coordination.consensus.client.register_group import RegisterGroup, register_group
from coordination.consensus.core.reserved_names import PAXOS
from coordination.consensus.core.results import Chosen, RegisterResult, value_of
from coordination.consensus.core.types import Register
from coordination.kernel.transaction_ids import QuorumSpec
from coordination.transactions.core.protocols import paxos
from coordination.transactions.core.types import BranchBallot, Outcome


def propose(gid: str, quorum: QuorumSpec, ballots: Sequence[BranchBallot]) -> list[BranchBallot]:
    """Try to store branches' votes in the Paxos quorum, and return the votes that count.

    A vote that is already stored for a branch wins. Raises StoreUnavailable, or OutcomeUnknown if
    the votes may have been stored; call again to find out which votes the quorum holds.
    """
    stored = _write(gid, quorum, {ballot.seq: ballot.vote.value for ballot in ballots})
    return [paxos.reconcile(ballot, stored[ballot.seq]) for ballot in ballots]


def propose_no(
    gid: str, quorum: QuorumSpec, seqs: Sequence[int], *, reason: str
) -> list[BranchBallot]:
    """Try to store a no vote in the Paxos quorum for each branch in `seqs`.

    Return the stored votes; a vote that was stored earlier wins. Raises StoreUnavailable, or
    OutcomeUnknown if the votes may have been stored.
    """
    stored = _write(gid, quorum, dict.fromkeys(seqs, paxos.NO))
    return [paxos.ballot_from_register(seq, stored[seq], reason) for seq in seqs]


def read_outcome(gid: str, quorum: QuorumSpec) -> Outcome | None:
    """Return the transaction's outcome according to the branch votes in the Paxos quorum.

    Any no vote means aborted. Otherwise return None while a vote is missing. Raises
    StoreUnavailable, OutcomeUnknown or RegisterForgotten.
    """
    seqs = range(1, quorum.branches + 1)
    responses = _group(quorum).read_many([_key(gid, seq) for seq in seqs])
    if Chosen(paxos.NO) in responses.values():
        return Outcome.ABORTED
    return paxos.outcome(_stored_votes(gid, responses, seqs, quorum).values())


def force_outcome(gid: str, quorum: QuorumSpec) -> Outcome:
    """Decide the transaction now, by proposing a no vote for each branch that has not voted.

    Return the outcome that the votes in the Paxos quorum then imply. Raises StoreUnavailable,
    OutcomeUnknown or RegisterForgotten.
    """
    seqs = range(1, quorum.branches + 1)
    outcome = paxos.outcome(_write(gid, quorum, dict.fromkeys(seqs, paxos.NO)).values())
    assert outcome is not None, "every register holds a vote now"
    return outcome


def _write(gid: str, quorum: QuorumSpec, proposals: Mapping[int, str]) -> dict[int, str]:
    responses = _group(quorum).write_many(
        {_key(gid, seq): proposal for seq, proposal in proposals.items()}
    )
    stored = _stored_votes(gid, responses, proposals, quorum)
    return {seq: vote for seq, vote in stored.items() if vote is not None}


def _stored_votes(
    gid: str, responses: Mapping[str, RegisterResult], seqs: Iterable[int], quorum: QuorumSpec
) -> dict[int, str | None]:
    return {
        seq: value_of(responses[_key(gid, seq)], _register(gid, seq, quorum), store=PAXOS)
        for seq in seqs
    }


def _group(quorum: QuorumSpec) -> RegisterGroup:
    return register_group(period=quorum.period, opening=paxos.YES, using=PAXOS)


def _register(gid: str, seq: int, quorum: QuorumSpec) -> Register:
    return Register(name=_key(gid, seq), period=quorum.period, opening=paxos.YES)


def _key(gid: str, seq: int) -> str:
    return f"{gid}:{seq}"
