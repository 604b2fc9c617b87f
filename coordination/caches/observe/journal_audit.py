"""Compares a write-back cache's journal with what the auditor saw last, to find lost changes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict
from datetime import timedelta
from typing import Any

from django.db.models.functions import Now

from coordination.base.observer.losses.reports import (
    VERDICTS,
    Loss,
    LossKind,
    cache_subject,
    database_subject,
)
from coordination.caches.backends.write_back import WriteBackCache
from coordination.caches.balance import add_up, dead_letters, read_journal, read_watermarks
from coordination.caches.client.write_back.database_reads import database_reads
from coordination.caches.core import journal_check
from coordination.caches.core.journal_check import JournalState
from coordination.caches.observe.projection import OBJECT
from coordination.kernel.timestamps import from_us


def audit_journal(
    alias: str, cache: WriteBackCache, previous: Mapping[str, Any]
) -> tuple[dict[str, Any], list[Loss]]:
    """Return the cache's `Balance` as a dict, and the losses since the `previous` such dict."""
    journal, using = cache.tiers.journal, cache.tiers.source_adapter.using
    store = cache.tiers.values.store
    location = f"{store.address} {store.database} {cache.tiers.name} {using}"
    state, dead = read_journal(cache)
    if not state.name and any(shard.counts.written for shard in state.shards):
        # Only its id tells a journal from one that was emptied and filled again.
        journal.acquire_shards("", lease_ms=0, shards=(), guest=True)
        state, dead = read_journal(cache)
    details = {"location": location, "new_dead": _count_new_dead_letters(cache) if dead else 0}
    if previous.get("location") != location:
        return asdict(add_up(state, dead)) | details | {"state": state}, []

    old = JournalState.from_json(previous["state"])
    subject, kind, forgotten = cache_subject(alias), None, old.forgotten
    if journal_check.redis_went_back(old, state):
        kind = LossKind.WENT_BACK if old.name == state.name else LossKind.EMPTIED
        with database_reads(using):
            forgotten += journal_check.count_forgotten(old, state, read_watermarks(cache, old.name))
    elif journal_check.database_went_back(old, state):
        subject, kind = database_subject(using), LossKind.WENT_BACK
    if forgotten > state.forgotten:
        journal.save_forgotten(forgotten)
        state = state._replace(forgotten=forgotten)
    balance = add_up(state, dead)
    counts = asdict(balance) | details | {"state": state}
    lost = max(forgotten - old.forgotten, balance.missing - max(0, previous["missing"]))
    if kind is None and not lost:
        return counts, []
    loss = Loss(
        store=subject,
        kind=kind or LossKind.DELETED,
        since=from_us(min(shard.counts.oldest_us for shard in old.shards)),
        lost={"changes": lost},
        unproven=(VERDICTS[OBJECT],),
        names=((OBJECT, alias),),
        key=f"{OBJECT} {alias} {old.shards[0].counts.at_us}",
    )
    return counts, [loss]


def _count_new_dead_letters(cache: WriteBackCache) -> int:
    new = dead_letters(cache).filter(refused_at__gt=Now() - timedelta(minutes=5))
    with database_reads(new.db):
        return new.count()
