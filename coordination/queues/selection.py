"""Select messages for an operator's action, export them, and redrive, move or purge them.

The messages of a `Selection` are fixed before the operator confirms: by a list of ids or sequence
numbers, or by the sequence number of the queue's newest message at that time. An export and an
action with the same selection therefore cover the same messages, and no later one.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import accumulate, pairwise
from typing import Final

from django.core import signing

from coordination.base.admin.reasons import require_actor, require_reason
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.queues import operations
from coordination.queues.bulk.auditing import bulk_counts, bulk_problem, queue_intervention
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import (
    BATCH_MAX,
    Capability,
    MessageKey,
    PeekedMessage,
    ScannedMessage,
)
from coordination.queues.operations import BULK_ACTIONS, BulkRequest, QueueRef
from coordination.security.audit.results import ActionCounts
from coordination.security.redaction import redact_text

SCAN_MAX: Final = 250_000
"""The maximum number of a queue's messages that are listed, for a filter or an export."""
PICK_MAX: Final = BATCH_MAX
"""The maximum number of messages that one action moves or deletes individually, by id."""
_PREVIEW_SALT: Final = "coordination.queues.selection"


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """A set of messages in one queue."""

    queue: QueueRef
    """The queue that holds the messages. For dead letters, this is the dead-letter queue."""
    dead_letters: bool = False
    """Whether only dead letters are included."""
    source: str = ""
    """If not empty, only the dead letters that failed in the queue of this name are included."""
    ids: tuple[str, ...] = ()
    """If not empty, exactly these messages are included."""
    last_seq: int | None = None
    """The sequence number of the last included message. None if the store does not number them."""
    previewed: str = ""
    """The sequence numbers of the messages that `preview` found, encoded for a hidden form field.

    Empty if they were not recorded. `last_seq` alone is not enough on PostgreSQL, which numbers a
    message before its transaction commits: a message with a lower number can still appear after the
    preview. `apply` uses this list to detect such a message, and raises InvalidArgument.
    """
    matching: str | None = None
    """If not None, only the `previewed` messages are included: those that matched this filter."""

    def includes(self, message: ScannedMessage) -> bool:
        """Return whether a message matches the selection's ids, source and dead-letter filters.

        The selection's `last_seq` (its highest message sequence number) is not checked here, so the
        caller must leave out later messages.
        """
        if self.ids:
            return message.id in self.ids
        if self.source:
            return message.source == self.source
        is_dead_letter = bool(message.source) or self.queue.name.endswith(DEAD_LETTER_SUFFIX)
        return is_dead_letter or not self.dead_letters


@dataclass(frozen=True, slots=True, kw_only=True)
class SelectionPreview:
    """The messages that a redrive, move or purge would affect, for the operator to confirm."""

    selection: Selection
    count: int
    """The number of selected messages that are ready or delayed."""
    has_delayed: bool = False
    can_export: bool = False


class PickOutcome(StrEnum):
    """The result of moving, redriving or deleting one message by its id."""

    DONE = "done"
    GONE = "gone"
    """The message had left the queue, a consumer had reserved it, or it could not be redriven."""
    FAILED = "failed"
    UNKNOWN = "unknown"
    SKIPPED = "skipped"
    """The message was not tried, because an earlier one failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SelectionResult:
    """The result of redriving, moving or purging a selection with `apply`.

    It holds the bulk operations that were started or, if the messages were handled one by one, the
    outcome for each message.
    """

    bulk: tuple[QueueSweep, ...] = ()
    outcomes: tuple[tuple[str, PickOutcome], ...] = ()
    error: CoordinationError | None = None
    """The error that ended the action after it had begun."""

    @property
    def done(self) -> int:
        """The number of messages affected so far."""
        picked = sum(outcome is PickOutcome.DONE for _, outcome in self.outcomes)
        return picked + sum(each.done for each in self.bulk)

    @property
    def counts(self) -> ActionCounts:
        """The counts of the operator's action."""
        if self.bulk:
            return bulk_counts(self.bulk)
        gone = sum(outcome is PickOutcome.GONE for _, outcome in self.outcomes)
        remaining = len(self.outcomes) - self.done - gone
        return ActionCounts(changed=self.done, skipped=gone, remaining=remaining)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Survey:
    """The result of scanning a queue: its selected messages, and whether it has any others."""

    selected: Sequence[ScannedMessage]
    """The selected messages in every state, in order of arrival."""
    waiting: Sequence[ScannedMessage]
    """The selected messages that are ready or delayed, in order of arrival."""
    has_others: bool
    """Whether the queue may also hold messages that are not selected."""


def preview(selection: Selection, verb: BulkAction) -> SelectionPreview:
    """Count the messages that the action `verb` would affect, for the operator to confirm.

    If the store numbers its messages, the selection in the result has `last_seq` set, which
    excludes messages that arrive later. Raises InvalidArgument or NotSupportedByStore if the action
    is not possible, and StoreUnavailable or OutcomeUnknown if the store does not respond.
    """
    _require_support(selection, verb)
    if selection.matching is not None:
        count = len(_previewed(selection)[0])
        return SelectionPreview(selection=selection, count=count, can_export=True)
    queue = selection.queue.queue
    stats = queue.stats()
    if Capability.PEEK in queue.store.capabilities:
        selection = replace(selection, last_seq=queue.store.last_seq(queue.declared))
    can_scan = _can_scan(selection, stats.held)
    whole = SelectionPreview(
        selection=selection,
        count=len(selection.ids) or stats.ready + stats.delayed,
        has_delayed=stats.delayed > 0,
        can_export=can_scan,
    )
    if selection.ids:
        return whole
    if not can_scan:
        _require_only_selected(selection, verb)
        return whole
    is_transactional = queue.store.database is not None
    if not selection.dead_letters and not is_transactional:
        return whole
    survey = _survey(selection)
    if is_transactional:
        selection = replace(selection, previewed=encode_previewed(selection.queue, survey.selected))
    if verb is BulkAction.REDRIVE:
        count = sum(map(len, _by_source(selection, survey).values()))
    else:
        count = len(survey.waiting)
    return replace(whole, selection=selection, count=count)


def export(selection: Selection) -> Iterator[PeekedMessage]:
    """Yield the selected messages with their bodies, in order of arrival, and change nothing.

    Messages in flight are included, because they may return to the queue and then be deleted by a
    purge of the same selection. Raises the same errors as `preview`.
    """
    queue = selection.queue.queue
    if selection.matching is None:
        queue.require(Capability.PEEK)
        if queue.stats().held > SCAN_MAX:
            raise InvalidArgument(
                f"Queue {queue.name!r} holds more than {SCAN_MAX:,} messages, which is too many to "
                "export. Move the messages to another queue to keep them."
            )
    messages = queue.store.read(queue.declared, _keys(_survey(selection).selected))
    if Capability.PEEK in queue.store.capabilities:
        return messages
    # Another reader hides messages for a moment, and a purge after this export would delete them.
    found, expected = list(messages), len(_previewed(selection)[0])
    if len(found) < expected:
        raise InvalidArgument(
            f"Only {len(found):,} of {expected:,} messages of queue {queue.name!r} could be read, "
            "so nothing was exported. Start the action again."
        )
    return iter(found)


def apply(
    selection: Selection,
    verb: BulkAction,
    *,
    op: str,
    at_most: int,
    to: str = "",
    actor: str,
    reason: str,
) -> SelectionResult:
    """Redrive, move or purge at most `at_most` messages of a selection that `preview` returned.

    Selected ids are handled one by one, until the first error. Any other selection runs as a bulk
    operation, and raises the errors of `operations.start_bulk`.
    Raises InvalidArgument if the selection now includes a message that the preview did not count.
    """
    ref = selection.queue
    request = BulkRequest(
        op=op, verb=verb, place=ref, at_most=at_most, to=to, last_seq=selection.last_seq
    )
    details = {
        "op": op,
        "at_most": at_most,
        "to": to,
        "source": selection.source,
        "ids": selection.ids,
        "filter": redact_text(selection.matching or ""),
    }
    with queue_intervention(
        BULK_ACTIONS[verb], ref.store, ref.name, actor=actor, reason=reason, **details
    ) as record:
        result = _apply(selection, request, actor=actor, reason=reason)
        record.after = {"messages": result.done}
        if result.bulk:
            record.after |= {"bulk_operations": {each.op: each.state for each in result.bulk}}
        record.counts = result.counts
        record.problem = bulk_problem(result.bulk)
        record.error = result.error
        return result


def _apply(
    selection: Selection, request: BulkRequest, *, actor: str, reason: str
) -> SelectionResult:
    require_actor(actor)
    require_reason(reason)
    verb = request.verb
    _require_support(selection, verb)
    if selection.ids:
        return _pick_each(selection, request, actor=actor, reason=reason)
    survey = None
    if selection.matching is not None:
        survey = _survey(selection)
    elif selection.previewed and selection.last_seq is not None:
        survey = _survey(selection)
        if not _previewed(selection)[0].issuperset(each.seq for each in survey.selected):
            raise _not_counted(selection)
    elif selection.dead_letters and _can_scan(selection, operations.stats(selection.queue).held):
        survey = _survey(selection)
    else:
        _require_only_selected(selection, verb)
    if verb is BulkAction.REDRIVE:
        return _redrive_by_source(selection, survey, request, actor=actor, reason=reason)
    if survey is not None and survey.has_others:
        if not survey.waiting:
            return SelectionResult()
        request = replace(request, chosen=_keys(survey.waiting))
    return SelectionResult(bulk=(operations.start_bulk(request, actor=actor, reason=reason),))


def _require_support(selection: Selection, verb: BulkAction) -> None:
    queue = selection.queue.queue
    if len(selection.ids) > PICK_MAX:
        raise InvalidArgument(f"Select at most {PICK_MAX:,} messages, not {len(selection.ids):,}.")
    if verb is BulkAction.REDRIVE and not selection.dead_letters:
        raise InvalidArgument(
            "Only dead letters can be redriven (sent back to the queue in which they failed). "
            "Move other messages instead."
        )
    if selection.ids:
        queue.require(Capability.PICK)
    if verb is BulkAction.MOVE:
        queue.require(Capability.MOVE)


def _can_scan(selection: Selection, length: int) -> bool:
    return selection.last_seq is not None and length <= SCAN_MAX


def _survey(selection: Selection) -> _Survey:
    queue, last_seq = selection.queue.queue, selection.last_seq
    found = queue.store.scan(queue.declared)
    if is_filtered := selection.matching is not None:
        seqs, newest_us = _previewed(selection)
        found = (each for each in found if each.seq in seqs and each.published_us <= newest_us)
    elif last_seq is not None:
        found = (each for each in found if each.seq <= last_seq)
    scanned = sorted({each.seq: each for each in found}.values())
    selected = [each for each in scanned if selection.includes(each)]
    return _Survey(
        selected=selected,
        waiting=[each for each in selected if not each.in_flight],
        has_others=is_filtered or len(selected) < len(scanned),
    )


def _keys(messages: Iterable[ScannedMessage]) -> list[MessageKey]:
    return [(each.seq, each.id) for each in messages]


def encode_previewed(queue: QueueRef, messages: Sequence[ScannedMessage]) -> str:
    """Encode a set of messages as a short signed string for the confirmation form.

    The string holds the differences between their sequence numbers, which compress well. It also
    holds the last time of publication, because a store that lost its data uses the numbers again.
    """
    seqs = sorted(each.seq for each in messages)
    gaps = [after - before for before, after in pairwise([0, *seqs])]
    newest_us = max((each.published_us for each in messages), default=0)
    return signing.dumps([gaps, newest_us], salt=f"{_PREVIEW_SALT} {queue}", compress=True)


def _previewed(selection: Selection) -> tuple[set[int], int]:
    """Decode the result of `encode_previewed`. Raises InvalidArgument."""
    try:
        gaps, newest_us = signing.loads(
            selection.previewed, salt=f"{_PREVIEW_SALT} {selection.queue}"
        )
    except signing.BadSignature:
        raise _not_counted(selection) from None
    return set(accumulate(gaps)), newest_us


def _not_counted(selection: Selection) -> InvalidArgument:
    return InvalidArgument(
        f"Queue {selection.queue.name!r} now holds messages that were not counted for this "
        "confirmation, so nothing was changed. Start the action again to see the current count."
    )


def _sources(selection: Selection) -> list[str]:
    """Return the names of the queues whose dead letters the selection may include."""
    return [selection.source] if selection.source else operations.source_queues(selection.queue)


def _by_source(selection: Selection, survey: _Survey) -> dict[str, list[MessageKey]]:
    """Return the selected dead letters that can be redriven, by the queue in which they failed."""
    found = {each.source for each in survey.waiting}.intersection(_sources(selection))
    return {name: _keys(each for each in survey.waiting if each.source == name) for name in found}


def _require_only_selected(selection: Selection, verb: BulkAction) -> None:
    """Raise InvalidArgument if a purge or move of dead letters could affect unselected messages.

    Called when the queue's messages cannot be listed, so the action would cover the whole queue.
    That is safe only if the queue's name ends in ".dlq". If the selection names a source queue,
    that must also be the only queue whose dead letters go there. A redrive is always allowed,
    because the store checks each message's source.
    """
    name = selection.queue.name
    if verb is BulkAction.REDRIVE or not selection.dead_letters:
        return
    if name.endswith(DEAD_LETTER_SUFFIX) and (
        not selection.source or operations.source_queues(selection.queue) == [selection.source]
    ):
        return
    raise InvalidArgument(
        f"Cannot pick out the selected dead letters in queue {name!r}, because its store cannot "
        f"list messages or it has more than {SCAN_MAX:,} messages. Nothing was changed, because "
        "the queue may hold other messages too. To move or purge the whole queue, use that "
        "queue's page."
    )


def _redrive_by_source(
    selection: Selection, survey: _Survey | None, request: BulkRequest, *, actor: str, reason: str
) -> SelectionResult:
    """Start one bulk redrive for each queue that the selected dead letters came from."""
    sources = (
        _by_source(selection, survey) if survey else {name: [] for name in _sources(selection)}
    )
    started: list[QueueSweep] = []
    for name, keys in sorted(sources.items()):
        # An operation that is running, or is resumed later, may still reach its own limit.
        used = sum(each.done if each.state == BulkState.DONE else each.at_most for each in started)
        at_most = min(len(keys) or request.at_most, request.at_most - used)
        if at_most <= 0:
            break
        own = replace(
            request,
            op=hashlib.sha256(f"{request.op} {name}".encode()).hexdigest()[:32],
            place=replace(selection.queue, name=name),
            at_most=at_most,
            chosen=() if selection.matching is None else keys,
        )
        try:
            started.append(operations.start_bulk(own, actor=actor, reason=reason))
        except CoordinationError as error:
            if not started:
                raise
            return SelectionResult(bulk=tuple(started), error=error)
    return SelectionResult(bulk=tuple(started))


def _pick_each(
    selection: Selection, request: BulkRequest, *, actor: str, reason: str
) -> SelectionResult:
    """Purge, move or redrive the messages in `selection.ids` one by one, until the first error."""
    holder = selection.queue
    sources = _sources(selection) if request.verb is BulkAction.REDRIVE else []

    def pick(id_: str) -> bool:
        if request.verb is BulkAction.PURGE:
            return operations.discard(holder, id_, actor=actor, reason=reason)
        if request.verb is BulkAction.MOVE:
            return operations.move(holder, id_, to=request.to, actor=actor, reason=reason)
        return any(
            operations.requeue(replace(holder, name=name), id_, actor=actor, reason=reason)
            for name in sources
        )

    outcomes = dict.fromkeys(selection.ids, PickOutcome.SKIPPED)
    for id_ in outcomes:
        try:
            outcomes[id_] = PickOutcome.DONE if pick(id_) else PickOutcome.GONE
        except CoordinationError as error:
            outcomes[id_] = PickOutcome.UNKNOWN if error.applied is None else PickOutcome.FAILED
            return SelectionResult(outcomes=tuple(outcomes.items()), error=error)
    return SelectionResult(outcomes=tuple(outcomes.items()))
