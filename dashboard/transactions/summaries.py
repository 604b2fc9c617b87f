"""Describe a transaction's pending step or its result in the viewer's language.

The record's `waits_for` column says the same in English, as a fragment that cannot be translated.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from coordination.transactions.core import types
from coordination.transactions.core.block_wording import in_block_terms
from coordination.transactions.core.late_finishes import FinisherRole

from ..format.humanize import span
from ..limits import IN_DOUBT_AFTER_MS
from .branch_rows import TransactionBranchRow

_NAMED_MAX: Final = 2
_ACKNOWLEDGEMENT: Final = "; acknowledged by "
"""The separator in a transaction record's `waits_for` text that precedes the name of the operator
who acknowledged the outcome, and their reason.

The name and the reason are parsed from that text, because no other column holds them.
"""


class SummarizedTransaction(Protocol):
    """The fields of a transaction's row that its summary depends on."""

    @property
    def protocol(self) -> str: ...
    @property
    def is_block(self) -> bool: ...
    @property
    def outcome(self) -> str | None: ...
    @property
    def reason(self) -> str: ...
    @property
    def branches(self) -> Sequence[TransactionBranchRow]: ...
    @property
    def begun_ms(self) -> int | None: ...
    @property
    def deadline_ms(self) -> int | None: ...
    @property
    def decided_ms(self) -> int | None: ...
    @property
    def ended_ms(self) -> int | None: ...
    @property
    def waits_for(self) -> str: ...


def summarize(row: SummarizedTransaction) -> str:
    """Return what must happen next or, for a finished transaction, how it ended."""
    if row.ended_ms is None:
        sentences = _undecided(row) if row.outcome is None else _decided(row)
    elif any(branch.is_heuristic for branch in row.branches):
        sentences = _heuristic(row)
    else:
        sentences = _committed(row) if row.outcome == "committed" else _aborted(row)
    if row.ended_ms is not None and any(branch.is_done_by_hand for branch in row.branches):
        sentences.insert(0, _("Resolved by hand."))
    if is_interrupted(row.branches):
        sentences.insert(0, _("Interrupted."))
    return " ".join([*sentences, *filter(None, map(_late_finish, row.branches))])


def is_interrupted(branches: Sequence[TransactionBranchRow]) -> bool:
    """Return whether a block's caller has left a branch to recovery or to an operator."""
    others = (FinisherRole.RECOVERY, FinisherRole.OPERATOR)
    return any(branch.finisher and branch.finisher.role in others for branch in branches)


def _late_finish(branch: TransactionBranchRow) -> str:
    """Say how long a database stayed uncommitted and who finished it, or return ""."""
    finisher, waited_ms = branch.finisher, branch.uncommitted_ms
    if finisher is None:
        return ""
    is_notable = (waited_ms or 0) >= IN_DOUBT_AFTER_MS
    match finisher.role:
        case FinisherRole.RECOVERY:
            message = _("Recovery in process {name} finished {database}.")
        case FinisherRole.OPERATOR:
            message = _("Operator {name} finished {database}.")
        case FinisherRole.CALLER if is_notable:
            message = _("Its caller, process {name}, finished {database} on a retry.")
        case FinisherRole.UNKNOWN if is_notable:
            message = _(
                "{database} stayed uncommitted for at least {duration}. "
                "Who finished it was not recorded."
            )
            return message.format(database=branch.name, duration=span(waited_ms or 0))
        case _:
            return ""
    finished = message.format(name=finisher.name, database=branch.name)
    if waited_ms is None:
        return finished
    message = _("{database} stayed uncommitted for {duration}.")
    return f"{message.format(database=branch.name, duration=span(waited_ms))} {finished}"


def no_voter(branches: Sequence[TransactionBranchRow]) -> TransactionBranchRow | None:
    """Return the first branch that voted no, or None if there is none.

    A skipped branch never ran, but is also recorded as voting no. It is returned only if no branch
    that ran voted no.
    """
    voters = [branch for branch in branches if branch.vote == "no"]
    return min(voters, key=lambda branch: branch.skipped, default=None)


def _undecided(row: SummarizedTransaction) -> list[str]:
    if voter := no_voter(row.branches):
        return [_voted_no(voter), _("Waiting for the abort to be recorded.")]
    if row.is_block:
        unready = [branch for branch in row.branches if branch.vote is None]
        return _waiting(_("Waiting for {branches} to commit."), unready or row.branches)
    if due := [branch for branch in row.branches if branch.phase == "prepare"]:
        return _waiting(_("Waiting for {branches} to vote."), due)
    if missing := [b for b in row.branches if b.vote is None and b.form != "forward"]:
        return _waiting(_("Waiting for {branches} to be asked to vote."), missing)
    if row.protocol == types.Protocol.THREE_PHASE:
        return [_("Waiting for every participant to pre-commit, then for the decision.")]
    return [_("Waiting for the decision to be recorded.")]


def _decided(row: SummarizedTransaction) -> list[str]:
    unfinished = [branch for branch in row.branches if branch.actual is None]
    if not unfinished:
        return [_("Waiting for the continuation to be sent.")]
    due = [branch for branch in unfinished if branch.phase == "finish"] or unfinished
    is_saga = all(branch.mode == "saga" for branch in due)
    if is_saga and row.outcome == "committed":
        return _waiting(_("Waiting for {branches} to be done."), due)
    if is_saga:
        return _waiting(_("Waiting for {branches} to be compensated."), due)
    if row.outcome == "committed":
        return _waiting(_("Waiting for {branches} to confirm the commit."), due)
    return _waiting(_("Waiting for {branches} to confirm the rollback."), due)


def _waiting(message: str, branches: Sequence[TransactionBranchRow]) -> list[str]:
    sentences = [message.format(branches=_names(branches))]
    if (retries := max(branch.attempts for branch in branches) - 1) > 0:
        retried = ngettext("Retried {count} time.", "Retried {count} times.", retries)
        sentences.append(retried.format(count=retries))
    if error := next((branch.error for branch in branches if branch.error), ""):
        sentences.append(_("Last error: {error}").format(error=error))
    return sentences


def _committed(row: SummarizedTransaction) -> list[str]:
    if row.is_block:
        return [_("Committed in {databases}.").format(databases=_names(row.branches))]
    read_only = sum(branch.actual == "read_only" for branch in row.branches)
    applied = sum(branch.actual == "committed" for branch in row.branches)
    total = len(row.branches) - read_only
    message = _("{applied} of {total} applied.") if total else _("Nothing to apply.")
    sentences = [message.format(applied=applied, total=total)]
    if read_only:
        message = ngettext("{count} was read only.", "{count} were read only.", read_only)
        sentences.append(message.format(count=read_only))
    return sentences


def _aborted(row: SummarizedTransaction) -> list[str]:
    if row.reason.startswith(types.OPERATOR_REASON):
        actor, _separator, reason = row.reason.removeprefix(types.OPERATOR_REASON).partition(": ")
        return [_("Aborted by {actor}: {reason}.").format(actor=actor, reason=_clause(reason))]
    if voter := no_voter(row.branches):
        return [_voted_no(voter)]
    if row.is_block:
        sentences = [_("Rolled back in {databases}.").format(databases=_names(row.branches))]
        if row.reason:
            reason = _clause(row.reason)
            sentences.append(_("Cause: {reason}.").format(reason=reason))
        return sentences
    if row.begun_ms and row.deadline_ms and row.decided_ms and row.decided_ms >= row.deadline_ms:
        seconds = round((row.deadline_ms - row.begun_ms) / 1000, 1)
        message = _("The deadline of {seconds} s passed before every branch had voted.")
        return [message.format(seconds=f"{seconds:g}")]
    return [
        _("Aborted: {reason}.").format(reason=_clause(row.reason)) if row.reason else _("Aborted.")
    ]


def _heuristic(row: SummarizedTransaction) -> list[str]:
    results = {
        "heuristic_commit": _("{branch} was committed against the decision."),
        "heuristic_rollback": _("{branch} was rolled back against the decision."),
        "heuristic_hazard": _("{branch} ended with an unknown result."),
    }
    sentences = [
        results[branch.actual].format(branch=branch.label)
        for branch in row.branches
        if branch.actual in results
    ]
    if acknowledgement := row.waits_for.partition(_ACKNOWLEDGEMENT)[2]:
        actor, _separator, reason = acknowledgement.partition(": ")
        message = _("Acknowledged by {actor}: {reason}.")
        sentences.append(message.format(actor=actor, reason=_clause(reason)))
    return sentences


def _voted_no(branch: TransactionBranchRow) -> str:
    if branch.is_of_block and branch.reason:
        message = _("{branch} could not commit: {reason}.")
    elif branch.is_of_block:
        message = _("{branch} could not commit.")
    elif branch.reason:
        message = _("{branch} voted no: {reason}.")
    else:
        message = _("{branch} voted no.")
    return message.format(branch=branch.name, reason=_clause(branch.reason))


def _clause(text: str) -> str:
    return in_block_terms(text).removesuffix(".")


def _names(branches: Sequence[TransactionBranchRow]) -> str:
    first = branches[0].label
    if len(branches) > _NAMED_MAX:
        return _("{first} and {count} more").format(first=first, count=len(branches) - 1)
    if len(branches) == 1:
        return first
    return _("{first} and {second}").format(first=first, second=branches[1].label)
