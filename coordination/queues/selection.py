"""Select messages for an operator's action, export them, and redrive, move or purge them.

The messages of a `Selection` are fixed before the operator confirms: either by a list of ids, or by
the sequence number of the queue's newest message at that time. An export and an action with the
same selection therefore cover the same messages, and neither includes a message that arrived later.
"""

import hashlib
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import accumulate, pairwise
from typing import Final

from django.core import signing

from coordination.admin_base.reasons import require_actor, require_reason
from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.queues import operations
from coordination.queues.bulk.auditing import queue_intervention
from coordination.queues.bulk.tables import BulkAction, BulkState, QueueSweep
from coordination.queues.core.declarations import DEAD_LETTER_SUFFIX
from coordination.queues.core.types import (
    BATCH_MAX,
    Capability,
    MessageState,
    PeekedMessage,
    ScannedMessage,
)
from coordination.queues.operations import BULK_ACTIONS, BulkRequest, QueueRef
from coordination.queues.stores.declaration_cache import get_declaration

SCAN_MAX: Final = 20_000
"""The maximum length of a queue whose messages may be read one by one.

A longer queue cannot be exported, and its dead letters cannot be filtered by the queue in which
they failed.
"""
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

    def includes(self, message: PeekedMessage) -> bool:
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
    remaining: int = 0
    """The number of matching messages that this action leaves out.

    One action moves or deletes at most `PICK_MAX` messages by id.
    """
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


@dataclass(frozen=True, slots=True, kw_only=True)
class _Survey:
    """The result of scanning a queue: its selected messages, and whether it has any others."""

    seqs: Sequence[int]
    """The sequence numbers of the selected messages in every state, in ascending order."""
    waiting: Sequence[ScannedMessage]
    """The selected messages that are ready or delayed, in order of arrival."""
    has_others: bool
    """Whether the queue also holds messages that are not selected."""


def preview(selection: Selection, verb: BulkAction) -> SelectionPreview:
    """Count the messages that the action `verb` would affect, for the operator to confirm.

    If the store numbers its messages, the selection in the result has `last_seq` set, which
    excludes messages that arrive later. Raises InvalidArgument or NotSupportedByStore if the action
    is not possible, and StoreUnavailable or OutcomeUnknown if the store does not respond.
    """
    _require_support(selection, verb)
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
        selection = replace(selection, previewed=_encode_seqs(survey.seqs))
    count, remaining = len(survey.waiting), 0
    if verb is BulkAction.REDRIVE:
        count = sum(_count_by_source(selection, survey).values())
    elif survey.has_others and count > PICK_MAX:
        selection = replace(selection, last_seq=survey.waiting[PICK_MAX - 1].seq)
        count, remaining = PICK_MAX, count - PICK_MAX
    return replace(whole, selection=selection, count=count, remaining=remaining)


def export(selection: Selection) -> Iterator[ScannedMessage]:
    """Yield the selected messages with their bodies, in no particular order, and change nothing.

    Messages in flight are included, because they may return to the queue and then be deleted by a
    purge of the same selection. Raises the same errors as `preview`.
    """
    queue = selection.queue.queue
    queue.require(Capability.PEEK)
    if selection.last_seq is None:
        selection = replace(selection, last_seq=queue.store.last_seq(queue.declared))
    return (each for each in _scan(selection, bodies=True) if selection.includes(each.message))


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

    A selection that covers the whole queue runs as a bulk operation, and raises the errors of
    `operations.start_bulk`. Otherwise the messages are handled one by one, until the first error.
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
    }
    with queue_intervention(
        BULK_ACTIONS[verb], ref.store, ref.name, actor=actor, reason=reason, **details
    ) as record:
        result = _apply(selection, request, actor=actor, reason=reason)
        record.after = {"messages": result.done}
        if result.bulk:
            record.after |= {"bulk_operations": {each.op: each.state for each in result.bulk}}
        record.error = result.error
        return result


def _apply(
    selection: Selection, request: BulkRequest, *, actor: str, reason: str
) -> SelectionResult:
    require_actor(actor)
    require_reason(reason)
    verb, at_most = request.verb, request.at_most
    _require_support(selection, verb)
    if selection.ids:
        return _pick_each(selection, request, actor=actor, reason=reason)
    survey = None
    if selection.previewed and selection.last_seq is not None:
        survey = _survey(selection)
        _require_previewed(selection, survey)
    elif selection.dead_letters and _can_scan(selection, operations.stats(selection.queue).held):
        survey = _survey(selection)
    else:
        _require_only_selected(selection, verb)
    if verb is BulkAction.REDRIVE:
        return _redrive_by_source(selection, survey, request, actor=actor, reason=reason)
    if survey is not None and survey.has_others:
        ids = tuple(each.message.id for each in survey.waiting[: min(at_most, PICK_MAX)])
        return _pick_each(replace(selection, ids=ids), request, actor=actor, reason=reason)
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


def _scan(selection: Selection, *, bodies: bool) -> Iterator[ScannedMessage]:
    """Yield each message of the queue once, up to the sequence number `selection.last_seq`."""
    assert selection.last_seq is not None
    queue = selection.queue.queue
    seen: set[int] = set()
    cursor = None
    while True:
        page, cursor = queue.store.scan(
            queue.declared, last_seq=selection.last_seq, cursor=cursor, bodies=bodies
        )
        yield from (each for each in page if each.seq not in seen)
        seen.update(each.seq for each in page)
        if len(seen) > 2 * SCAN_MAX:  # with a margin for messages that arrived during `preview`
            raise InvalidArgument(
                f"Queue {queue.name!r} holds more than {SCAN_MAX:,} messages, which is too many to "
                "read for an export or a preview. If you wanted a copy before a purge, move the "
                "messages to another queue instead: that empties this queue and keeps them."
            )
        if cursor is None:
            return


def _survey(selection: Selection) -> _Survey:
    scanned = sorted(_scan(selection, bodies=False), key=lambda each: each.seq)
    selected = [each for each in scanned if selection.includes(each.message)]
    return _Survey(
        seqs=[each.seq for each in selected],
        waiting=[each for each in selected if each.message.state is not MessageState.IN_FLIGHT],
        has_others=len(selected) < len(scanned),
    )


def _encode_seqs(seqs: Sequence[int]) -> str:
    """Encode ascending sequence numbers as a short signed string for the confirmation form.

    The string holds the differences between consecutive numbers, which compress well.
    """
    gaps = [after - before for before, after in pairwise([0, *seqs])]
    return signing.dumps(gaps, salt=_PREVIEW_SALT, compress=True)


def _require_previewed(selection: Selection, survey: _Survey) -> None:
    """Raise InvalidArgument if the selection now includes a message that `preview` did not count.

    `survey` is the result of scanning the queue again after the operator confirmed.
    """
    try:
        previewed = set(accumulate(signing.loads(selection.previewed, salt=_PREVIEW_SALT)))
    except signing.BadSignature:
        previewed = set()
    if not previewed.issuperset(survey.seqs):
        raise InvalidArgument(
            f"Queue {selection.queue.name!r} now holds messages that were not counted for this "
            "confirmation, so nothing was changed. Start the action again to see the current count."
        )


def _sources(selection: Selection) -> list[str]:
    """Return the names of the queues whose dead letters the selection may include."""
    return [selection.source] if selection.source else _declared_sources(selection.queue)


def _declared_sources(dead_letters: QueueRef) -> list[str]:
    """Return the names of the queues that have this queue as their dead-letter queue."""
    return [name for name in dead_letters.queue.store.names() if _is_source(name, dead_letters)]


def _is_source(name: str, dead_letters: QueueRef) -> bool:
    return get_declaration(dead_letters.queue.store, name, {}).dead_letter == dead_letters.name


def _count_by_source(selection: Selection, survey: _Survey) -> dict[str, int]:
    """Count the selected dead letters that can be redriven, by the queue in which they failed."""
    counts = Counter(each.message.source for each in survey.waiting)
    return {
        name: count for name, count in counts.items() if name and _is_source(name, selection.queue)
    }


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
        not selection.source or _declared_sources(selection.queue) == [selection.source]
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
    if survey is None:
        counts = dict.fromkeys(_sources(selection), request.at_most)
    else:
        counts = _count_by_source(selection, survey)
    started: list[QueueSweep] = []
    for name, count in sorted(counts.items()):
        # An operation that is running, or is resumed later, may still reach its own limit.
        used = sum(each.done if each.state == BulkState.DONE else each.at_most for each in started)
        at_most = min(count, request.at_most - used)
        if at_most <= 0:
            break
        own = replace(
            request,
            op=hashlib.sha256(f"{request.op} {name}".encode()).hexdigest()[:32],
            place=replace(selection.queue, name=name),
            at_most=at_most,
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
