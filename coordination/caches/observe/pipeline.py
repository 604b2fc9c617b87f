"""The monitoring work that `manage.py concord observe` runs for caches.

`CacheProjection` copies operator actions to the intervention log, and a loop runs the staleness
auditor.
"""

from coordination.base.observer.pipeline import LoopRole, ObserverLoop, ObserverPipeline
from coordination.caches.observe.projection import CacheProjection


def _make_loops(using: str) -> list[ObserverLoop]:
    from coordination.caches.observe.audited_caches import make_auditor  # loads redis-py

    auditor = make_auditor()
    return [ObserverLoop("cache auditor", LoopRole.AUDITOR, auditor.step, rest=auditor.rest)]


PIPELINE = ObserverPipeline(make_projection=CacheProjection, make_loops=_make_loops)
