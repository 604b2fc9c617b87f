"""Defines the work that `manage.py concord observe` does for counters.

It updates the dashboard's counter records, and runs the loops that import, audit and prune events.
"""

from __future__ import annotations

from coordination.base.observer.committer import EventCommitter
from coordination.base.observer.pipeline import LoopRole, ObserverLoop, ObserverPipeline
from coordination.base.observer.work_share import WorkShare
from coordination.counters.observe.auditor import CounterAuditor
from coordination.counters.observe.importer import CounterImporter
from coordination.counters.observe.pruner import CounterPruner
from coordination.counters.observe.store_comparison import CounterComparer
from coordination.counters.observe.writer import CounterProjection
from coordination.counters.stores.backends import event_sources, state_readers, unmonitored_stores


def _make_import_loop(committer: EventCommitter, share: WorkShare) -> ObserverLoop:
    return CounterImporter(committer, share, event_sources()).make_loop()


def _make_loops(using: str) -> list[ObserverLoop]:
    sources, unmonitored = event_sources(), unmonitored_stores()
    readers = [each for each in state_readers() if each.alias not in unmonitored]
    auditor = CounterAuditor(
        using,
        stores=[source.alias for source in sources],
        comparer=CounterComparer(using, readers),
        unmonitored=unmonitored,
    )
    return [
        auditor.make_loop(),
        ObserverLoop("counter pruner", LoopRole.PRUNER, CounterPruner(using, sources).step),
    ]


PIPELINE = ObserverPipeline(
    make_projection=CounterProjection, make_loops=_make_loops, make_import_loop=_make_import_loop
)
