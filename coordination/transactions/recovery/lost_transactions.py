"""Infer the outcome of a transaction whose rows were lost.

A failover to a lagging standby, or a restored backup, loses the coordinator's latest rows. If a
quorum decided the transaction, the quorum still has the outcome. Otherwise a finished branch
reveals the outcome in its participant's database. A branch that is still prepared reveals nothing.
"""

from dataclasses import dataclass

import django.db

from coordination.connections.django_db.deadlines import translate_connection_errors
from coordination.connections.django_db.introspection import has_table, writable_aliases
from coordination.exceptions import CoordinationError
from coordination.kernel.transaction_ids import parse_branch_gid, quorum_spec_of
from coordination.transactions.branches import idempotency_barrier, witness_rows
from coordination.transactions.core.types import Outcome
from coordination.transactions.recovery.retention_loop import databases
from coordination.transactions.registers import quorum_recovery
from coordination.transactions.stores.tables import Barrier, Witness

_OUTCOMES = {
    witness_rows.COMMITTED: Outcome.COMMITTED,
    witness_rows.TOMBSTONE: Outcome.ABORTED,
    idempotency_barrier.CONFIRM: Outcome.COMMITTED,
    idempotency_barrier.CANCEL: Outcome.ABORTED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class OutcomeEvidence:
    """Evidence of whether a transaction committed or aborted, after its coordinator lost its rows.

    `committed` and `aborted` name the databases in which a branch finished that way. `unreachable`
    names the sources of evidence that could not be read.
    """

    decided: Outcome | None = None
    """The outcome stored in the transaction's Paxos quorum, if any. It overrides all other
    evidence.
    """
    committed: tuple[str, ...] = ()
    aborted: tuple[str, ...] = ()
    unreachable: tuple[str, ...] = ()

    @property
    def outcome(self) -> Outcome | None:
        """Return the outcome for the remaining branches, or None if an operator must investigate.

        If no branch has finished, both commit and abort would keep the transaction atomic. Abort is
        chosen, so that the caller can retry.
        """
        if self.decided is not None:
            return self.decided
        if self.committed:
            return None if self.aborted else Outcome.COMMITTED
        return None if self.unreachable and not self.aborted else Outcome.ABORTED

    @property
    def sentence(self) -> str:
        """Return the evidence as one line of text, such as "a branch on default was committed"."""
        if self.decided is not None:
            return f"its quorum has decided: {self.decided}"
        parts = [f"a branch on {using} was committed" for using in self.committed]
        parts += [f"a branch on {using} was aborted" for using in self.aborted]
        parts = parts or ["no branch has finished"]
        parts += [f"{each} is unreachable" for each in self.unreachable]
        return "; ".join(parts)


def gather_evidence(branch_gid: str) -> OutcomeEvidence:
    """Collect evidence of whether a transaction whose rows were lost committed or aborted.

    `branch_gid` identifies any one of its branches. If the transaction's Paxos quorum holds an
    outcome, that is the result. Otherwise look for its finished branches in every database that
    this node's participants use, or that a `distributed_atomic()` block may have used.
    """
    parsed, quorum = parse_branch_gid(branch_gid), quorum_spec_of(branch_gid)
    assert parsed is not None
    gid, unreachable = parsed[0], []
    if quorum is not None:
        try:
            if (decided := quorum_recovery.read_outcome(gid, quorum)) is not None:
                return OutcomeEvidence(decided=decided)
        except CoordinationError:
            unreachable.append("its quorum")
    databases_by_outcome: dict[Outcome, list[str]] = {Outcome.COMMITTED: [], Outcome.ABORTED: []}
    declared = databases()
    for using in sorted({*declared, *writable_aliases()}):
        try:
            if using not in declared and not has_table(using, "concord_witness"):
                continue
            for outcome in _finished_outcomes(using, f"cc:{gid}:"):
                databases_by_outcome[outcome].append(using)
        except django.db.Error, CoordinationError:
            unreachable.append(using)
    return OutcomeEvidence(
        committed=tuple(databases_by_outcome[Outcome.COMMITTED]),
        aborted=tuple(databases_by_outcome[Outcome.ABORTED]),
        unreachable=tuple(unreachable),
    )


def _finished_outcomes(using: str, prefix: str) -> set[Outcome]:
    with translate_connection_errors(using):
        kinds = {
            *Witness.objects.using(using)
            .filter(branch_gid__startswith=prefix)
            .values_list("kind", flat=True),
            *Barrier.objects.using(using)
            .filter(branch_gid__startswith=prefix)
            .values_list("op", flat=True),
        }
    return {_OUTCOMES[each] for each in kinds if each in _OUTCOMES}
