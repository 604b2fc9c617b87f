"""Finds out from the databases what an intervention has left undone."""

import time
from dataclasses import dataclass, replace

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.exceptions import CoordinationError
from coordination.runtime import clock
from coordination.security.audit.api import RunningIntervention
from coordination.transactions.core.types import Form, Mode, Vote
from coordination.transactions.diagnostics import prepared_scan, stuck_transactions
from coordination.transactions.diagnostics.explanation import TransactionProgress
from coordination.transactions.recovery import orphans
from coordination.translatable import Text, join_sentences

SETTLE_S = 2.0
"""How long a worker or a live caller gets to free the rows, before they are reported."""
POLL_S = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class RemainingWork:
    """What has yet to happen after an intervention."""

    locked: frozenset[str]
    """The databases, or other nodes, in which rows are or may be locked."""
    details: Text = ""
    """What is awaited, in whole sentences. Empty if nothing is."""

    @property
    def text(self) -> Text:
        """The report for the operator. Empty if nothing remains."""
        if not self.locked:
            return self.details
        places = ", ".join(sorted(self.locked))
        failure = format_lazy(_("Rows may still be locked in: {places}."), places=places)
        return join_sentences(failure, self.details)


@dataclass(slots=True)
class RemainingWorkCheck:
    """Reads at the end of an intervention what remains of one transaction, or of all."""

    gid: str | None = None
    language: str | None = None
    found: RemainingWork = RemainingWork(locked=frozenset())

    def __call__(self, record: RunningIntervention) -> None:
        """Fill `found`. An intervention that leaves rows locked has missed its aim."""
        if self.gid is None:
            self.found = of_all()
        else:
            self.found = of_transaction(self.gid, language=self.language)
        if self.found.locked and record.counts is not None and not record.problem:
            record.counts = replace(record.counts, remaining=None)
            record.problem = f"Could not free the rows in: {', '.join(sorted(self.found.locked))}."


def of_transaction(gid: str, *, language: str | None = None) -> RemainingWork:
    """Return what remains of one transaction. An outage is reported, not raised."""
    until = clock.monotonic() + SETTLE_S
    while (remaining := _read(gid, language)).locked and clock.monotonic() < until:
        time.sleep(POLL_S)
    return remaining


def of_all() -> RemainingWork:
    """Return where the branches that are prepared now stay so. Later ones are ordinary work."""
    until = clock.monotonic() + SETTLE_S
    found = prepared_scan.scan()
    unreadable = dict(found.unreadable)
    places = {branch.name: branch.using for branch in found.branches}
    while places and clock.monotonic() < until:
        time.sleep(POLL_S)
        found = prepared_scan.scan(set(places.values()))
        unreadable |= found.unreadable
        places = {branch.name: branch.using for branch in found.branches if branch.name in places}
    return _unexplained(set(places.values()), unreadable)


def of_unknown(gid: str) -> RemainingWork:
    """Return where a transaction whose state cannot be found may have a prepared branch."""
    found = prepared_scan.scan()
    places = {branch.using for branch in found.branches if branch.gid == gid}
    return _unexplained(places, dict(found.unreadable))


def _unexplained(places: set[str], unreadable: dict[str, str]) -> RemainingWork:
    if not places and not unreadable:
        return RemainingWork(locked=frozenset())
    details: Text = _("`manage.py concord resolve` lists the branches that hold them.")
    if unreadable:
        details = format_lazy(_("Cause: {causes}."), causes="; ".join(unreadable.values()))
    return RemainingWork(locked=frozenset({*places, *unreadable}), details=details)


def _read(gid: str, language: str | None) -> RemainingWork:
    try:
        progress, explanation = stuck_transactions.diagnose(gid, language=language)
    except (CoordinationError, *DATABASE_ERRORS):
        return of_unknown(gid)
    locked = _locked_places(progress)
    if not explanation.next:
        return _unexplained(locked, {})
    details: Text = format_lazy(
        _("The transaction still waits for {step}. Responsible: {actor}."),
        step=explanation.next,
        actor=explanation.who,
    )
    if causes := "; ".join(explanation.causes):
        details = join_sentences(details, format_lazy(_("Cause: {causes}."), causes=causes))
    return RemainingWork(locked=frozenset(locked), details=details)


def _locked_places(progress: TransactionProgress) -> set[str]:
    node = conf.current().node
    branches = [b for b in progress.branches if b.mode is Mode.XA and b.form is Form.PREPARE]
    # A caller may die between its PREPARE and its vote, so only the database can tell.
    aliases = {branch.using for branch in branches if branch.node == node}
    aliases.intersection_update(orphans.aliases())
    found = prepared_scan.scan(aliases)
    places = {branch.using for branch in found.branches if branch.gid == progress.gid}
    for branch in branches:
        if branch.ended:
            continue
        if branch.node == node and branch.using in aliases:
            places |= {branch.using} & found.unreadable.keys()
        elif branch.vote is Vote.YES:
            places.add(branch.using or branch.node)
    return places
