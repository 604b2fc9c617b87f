"""Defines the work that `manage.py concord observe` does for counters.

It updates the dashboard's counter records, and runs the loops that import, audit and prune events.
"""

from __future__ import annotations

from coordination.counters.observe.auditor import CounterAuditor
from coordination.counters.observe.importer import CounterImporter
from coordination.counters.observe.pruner import CounterPruner
from coordination.counters.observe.store_comparison import StoreComparer
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.backends import event_sources, state_readers, unmonitored_stores
from coordination.observing.pipeline import LoopRole, ObserverLoop, ObserverPipeline


def _make_loops(using: str) -> list[ObserverLoop]:
    sources = event_sources()
    auditor = CounterAuditor(
        using,
        stores=[source.alias for source in sources],
        comparer=StoreComparer(using, state_readers()),
        unmonitored=unmonitored_stores(),
    )
    return [
        ObserverLoop("counter importer", LoopRole.IMPORTER, CounterImporter(using, sources).step),
        ObserverLoop("counter auditor", LoopRole.AUDITOR, auditor.step),
        ObserverLoop("counter pruner", LoopRole.PRUNER, CounterPruner(using, sources).step),
    ]


PIPELINE = ObserverPipeline(make_projection=CounterProjection, make_loops=_make_loops)
