"""OpenTelemetry spans for transactions.

A transaction's W3C traceparent is stored in its begin event and sent with every message, and each
process caches it by gid. A thread-local context would not work, because one message covers many
transactions and one thread may work on other threads' transactions.

With tracing off, the cache stays empty. The functions that trace branches check for an empty cache
first, and then create no span.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import wraps
from typing import Concatenate

from django.db import connections

from coordination.connections import tracing
from coordination.connections.tracing import RecordedSpan
from coordination.exceptions import TransactionAborted
from coordination.transactions.core.types import (
    BLOCK_PARTICIPANT,
    BranchBallot,
    BranchResult,
    BranchWork,
    Form,
    Mode,
    Outcome,
    Vote,
)

MESSAGE_HEADER = "concord_traces"
"""The Celery header that maps gids to traceparents."""
CACHE_SIZE = 10_000
"""How many transactions' traceparents a process caches.

A transaction that is evicted from the cache continues without spans.
"""


_TRACEPARENT = re.compile(r"[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")
_traceparents: OrderedDict[str, str] = OrderedDict()


def traceparent_of(gid: str) -> str:
    """Return a transaction's traceparent, or "" if none is known."""
    return _traceparents.get(gid, "")


def traceparents(gids: Iterable[str]) -> dict[str, str]:
    """Return the known traceparents of these transactions, for a message header."""
    return (
        {gid: traceparent for gid in gids if (traceparent := _traceparents.get(gid))}
        if _traceparents
        else {}
    )


def remember(header: object) -> None:
    """Cache the traceparents from a message header, ignoring malformed entries."""
    if not isinstance(header, Mapping):
        return
    for gid, traceparent in header.items():
        if isinstance(traceparent, str) and _TRACEPARENT.fullmatch(traceparent):
            _cache(gid, traceparent)


def _cache(gid: str, traceparent: str) -> None:
    _traceparents[gid] = traceparent
    if len(_traceparents) > CACHE_SIZE:
        _traceparents.popitem(last=False)


def caller_span(
    gid: str, name: str, protocol: str, *, waits: bool = False
) -> AbstractContextManager[object]:
    """Return a context manager for the OpenTelemetry span around a caller's transaction.

    The span covers submitting the transaction and, if `waits`, waiting for its decision. Without
    tracing, the context manager does nothing.
    """
    attributes = {"concord.gid": gid, "concord.transaction": name, "concord.protocol": protocol}
    span = tracing.start("concord.transaction", attributes)
    return nullcontext() if span is None else _caller_span(gid, span, waits=waits)


@contextmanager
def _caller_span(gid: str, span: RecordedSpan, *, waits: bool) -> Iterator[None]:
    _cache(gid, span.traceparent)
    with tracing.use_and_end(span):
        try:
            yield
        except TransactionAborted:
            span.set_attributes({"concord.outcome": Outcome.ABORTED.value})
            raise
        if waits:
            span.set_attributes({"concord.outcome": Outcome.COMMITTED.value})


def sweep_span(gid: str, load: Callable[[str], str]) -> AbstractContextManager[object]:
    """Return the span for work that a sweeper or an operator does on a transaction.

    That work may come hours later, so the span starts a new trace. It links to the transaction's
    original trace, whose traceparent `load(gid)` returns.
    """
    if gid in _traceparents or not tracing.is_enabled():
        return nullcontext()
    return _sweep_span(gid, load(gid))


@contextmanager
def _sweep_span(gid: str, original: str) -> Iterator[None]:
    span = tracing.start("concord.sweep", {"concord.gid": gid}, link=original) if original else None
    with tracing.use_and_end(span):
        if span is not None:
            _cache(gid, span.traceparent)
        try:
            yield
        finally:
            _traceparents.pop(gid, None)  # the next sweep starts a new trace


def record_decision(gid: str, outcome: str, reason: str) -> None:
    """Emit an OpenTelemetry span that records a transaction's outcome and the reason for it."""
    if traceparent := traceparent_of(gid):
        attributes = {"concord.gid": gid, "concord.outcome": outcome}
        attributes |= {"concord.reason": reason} if reason else {}
        with tracing.use_and_end(tracing.start("concord.decide", attributes, parent=traceparent)):
            pass


def record_block_step(
    name: str, branch: tuple[str, int, str], since_ns: int, error: Exception | None
) -> None:
    """Emit the span of a finished request. `branch` is the gid, the `seq` and the alias."""
    gid, seq, using = branch
    participant = BLOCK_PARTICIPANT + using
    work = BranchWork(
        gid=gid, seq=seq, participant=participant, using=using, mode=Mode.XA, form=Form.PREPARE
    )
    with tracing.use_and_end(_start_branch_span(name, work, since_ns=since_ns)) as span:
        if span is not None and error is not None:
            span.fail(type(error).__name__)


def start_prepare_span(work: BranchWork) -> RecordedSpan | None:
    """Start the span of an attempt to prepare a branch. `record_vote` adds the result."""
    return _start_branch_span("concord.prepare", work) if _traceparents else None


def record_vote(span: RecordedSpan, vote: Vote, reason: str = "") -> None:
    """Record a branch's vote on its OpenTelemetry span.

    A no vote marks the span as failed, because that vote aborts the transaction.
    """
    span.set_attributes({"concord.vote": vote.value})
    if vote is Vote.NO:
        span.fail(reason)


def traced_prepare[**P](
    prepare: Callable[Concatenate[BranchWork, P], BranchBallot],
) -> Callable[Concatenate[BranchWork, P], BranchBallot]:
    """Decorate a function that prepares a branch, so that it runs in an OpenTelemetry span.

    The function's first argument must be the branch's `BranchWork`.
    """

    @wraps(prepare)
    def wrapper(work: BranchWork, /, *args: P.args, **kwargs: P.kwargs) -> BranchBallot:
        if not _traceparents:
            return prepare(work, *args, **kwargs)
        with tracing.use_and_end(start_prepare_span(work)) as span:
            ballot = prepare(work, *args, **kwargs)
            if span is not None:
                record_vote(span, ballot.vote, ballot.reason)
        return ballot

    return wrapper


def traced_finish(
    work: BranchWork,
    outcome: Outcome,
    finish: Callable[[], BranchResult],
    *,
    since_ns: int | None = None,
) -> BranchResult:
    """Call `finish`, which commits or rolls back a branch, inside an OpenTelemetry span.

    Pass `since_ns` as the span's start time if the commit or rollback began before this call.
    """
    if not _traceparents:
        return finish()
    span = _start_branch_span("concord.finish", work, since_ns=since_ns)
    with tracing.use_and_end(span):
        result = finish()
        if span is not None:
            span.set_attributes(
                {"concord.outcome": outcome.value, "concord.ended": result.actual.value}
            )
            if result.actual.heuristic:
                span.fail(result.reason)
    return result


def _start_branch_span(
    name: str, work: BranchWork, *, since_ns: int | None = None
) -> RecordedSpan | None:
    traceparent = traceparent_of(work.gid)
    if not traceparent or not tracing.is_enabled():
        return None
    attributes: dict[str, str | int | bool] = {
        "concord.gid": work.gid,
        "concord.branch": work.seq,
        "concord.participant": work.participant,
        "concord.mode": work.mode.value,
    }
    if work.using in connections:
        database = connections[work.using]
        attributes["db.system.name"] = database.vendor
        attributes["db.namespace"] = str(database.settings_dict["NAME"])
    kind: tracing.Kind = "CLIENT" if work.mode is Mode.HTTP else "INTERNAL"
    return tracing.start(name, attributes, parent=traceparent, kind=kind, since_ns=since_ns)
