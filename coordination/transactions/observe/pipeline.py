"""What `manage.py concord observe` runs for transactions.

The projection builds the dashboard's records from events, and the auditor loop checks atomicity.
"""

from coordination import conf
from coordination.observing.pipeline import LoopRole, ObserverLoop, ObserverPipeline
from coordination.transactions.observe.auditor import WAKES_ON, AtomicityAuditor
from coordination.transactions.observe.writer import TransactionProjection


def _make_loops(using: str) -> list[ObserverLoop]:
    auditor = AtomicityAuditor(using, node=conf.current().node)
    return [
        ObserverLoop(
            "transaction auditor",
            LoopRole.AUDITOR,
            auditor.step,
            rest=auditor.rest,
            wakes_on=WAKES_ON,
        )
    ]


PIPELINE = ObserverPipeline(make_projection=TransactionProjection, make_loops=_make_loops)
