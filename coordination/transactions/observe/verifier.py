"""Verify completed transactions against every reachable participant database. Read-only."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from django.db import connections

from coordination.transactions.observe import branch_evidence
from coordination.transactions.observe.branch_evidence import (
    DatabaseEvidence,
    EvidenceUnavailable,
    PreparedXact,
)
from coordination.transactions.observe.checker import (
    AtomicityFinding,
    BranchEvidence,
    CompletedBranch,
    CompletedTransaction,
    check_atomicity,
)

LEFT_PREPARED_S = 30
"""How long after a transaction's end a still prepared branch is not yet reported as a violation.

A duplicate message can prepare a branch again after its no vote, and the sweeper rolls such a
branch back within seconds. The atomicity check skips the transaction in the meantime.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class VerificationResult:
    """The result of checking the atomicity of some completed transactions.

    `checked` lists the transactions that could be checked. It omits those with an unreachable
    database, and recent ones that still have a prepared branch for the sweeper to finish.
    `unverifiable_branches` counts the checked transactions' branches on other nodes, whose
    databases this process cannot query. `unreachable` maps each unreachable database to its error.
    """

    checked: tuple[CompletedTransaction, ...]
    findings: tuple[AtomicityFinding, ...]
    unverifiable_branches: int
    unreachable: Mapping[str, str]
    prepared: tuple[PreparedXact, ...]
    queried: tuple[str, ...]


class AtomicityVerifier:
    """Checks that completed transactions committed all of their branches or none of them.

    It can query only the databases of the branches that ran in this project (node).
    """

    def __init__(self, *, node: str) -> None:
        self._node = node

    def visible(self, branch: CompletedBranch) -> bool:
        """Return whether this process can query the branch's database.

        The same alias on another node may refer to a different database.
        """
        return branch.node == self._node and branch.using in connections.databases

    def verify(
        self, transactions: Sequence[CompletedTransaction], *, extra_databases: Iterable[str] = ()
    ) -> VerificationResult:
        """Check that each transaction's branches in their databases agree with its outcome.

        The result also lists the branches that are still prepared, in those databases and in the
        database aliases `extra_databases`.
        """
        by_database, unreachable = self._read_evidence(transactions, extra_databases)
        prepared = tuple(branch for rows in by_database.values() for branch in rows.prepared)
        checked = tuple(
            transaction
            for transaction in transactions
            if not any(self.visible(b) and b.using in unreachable for b in transaction.branches)
            and not _awaits_sweeper(transaction, prepared)
        )
        suspects = self._check(checked, branch_evidence.combine(by_database.values()))
        findings: tuple[AtomicityFinding, ...] = ()
        if suspects:
            # A finding stays open until an operator acknowledges it, so confirm it with a second
            # read.
            gids = {finding.gid for finding in suspects}
            suspected = [transaction for transaction in checked if transaction.gid in gids]
            second, newly_unreachable = self._read_evidence(suspected)
            if not newly_unreachable:
                findings = self._check(suspected, branch_evidence.combine(second.values()))
            else:
                unreachable = {**unreachable, **newly_unreachable}
                checked = tuple(t for t in checked if t.gid not in gids)
        return VerificationResult(
            checked=checked,
            findings=findings,
            unverifiable_branches=sum(not self.visible(b) for t in checked for b in t.branches),
            unreachable=unreachable,
            prepared=prepared,
            queried=tuple(sorted({*by_database, *unreachable})),
        )

    def _read_evidence(
        self, transactions: Sequence[CompletedTransaction], extra_databases: Iterable[str] = ()
    ) -> tuple[dict[str, DatabaseEvidence], dict[str, str]]:
        gids: dict[str, list[str]] = {using: [] for using in extra_databases}
        for transaction in transactions:
            for branch in transaction.branches:
                if self.visible(branch):
                    gids.setdefault(branch.using, []).append(transaction.branch_gid(branch.seq))
        by_database: dict[str, DatabaseEvidence] = {}
        unreachable: dict[str, str] = {}
        for using, branch_gids in sorted(gids.items()):
            try:
                by_database[using] = branch_evidence.read(using, branch_gids)
            except EvidenceUnavailable as error:
                unreachable[using] = str(error)
        return by_database, unreachable

    def _check(
        self, transactions: Sequence[CompletedTransaction], combined: BranchEvidence
    ) -> tuple[AtomicityFinding, ...]:
        return tuple(
            finding
            for transaction in transactions
            for finding in check_atomicity(transaction, combined, is_visible=self.visible)
        )


def _awaits_sweeper(transaction: CompletedTransaction, prepared: Iterable[PreparedXact]) -> bool:
    is_recent = transaction.ended_age_s <= LEFT_PREPARED_S
    return any(
        branch.branch_gid.startswith(f"cc:{transaction.gid}:")
        for branch in prepared
        if is_recent or branch.has_decider
    )
