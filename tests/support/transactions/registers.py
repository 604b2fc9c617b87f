"""Drive transactions that are decided by external registers."""

from typing import Any

from coordination import distributed_transaction
from coordination.transactions.core.types import Phase
from coordination.transactions.execution import worker
from coordination.transactions.messaging.dispatch import TASKS
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions import broker, ledger

DUE = "UPDATE concord_transaction SET next_at = now() - interval '1 second' WHERE ended_at IS NULL"
EXPIRED = "UPDATE concord_transaction SET deadline_at = now() - interval '1 second'"
WORK = {
    TASKS[Phase.PREPARE]: worker.prepare,
    TASKS[Phase.PRECOMMIT]: worker.precommit_branches,
    TASKS[Phase.FINISH]: worker.finish,
}


def amounts() -> tuple[int, int]:
    return ledger.amount("bank_a"), ledger.amount("bank_b")


def row(gid: str) -> Transaction:
    return Transaction.objects.get(gid=gid)


def sweep_and_work() -> None:
    """Run the sweeper, and deliver its requests as workers would."""
    for _ in range(3):
        ledger.execute("default", DUE)
        ledger.execute("default", "UPDATE concord_branch SET next_at = NULL")
        sweeper.sweep_once()
        for queue in ("bank.prepare", "bank.finish", "bank.finish"):
            waiting = broker.messages(queue)
            with broker.queues() as client:
                client.delete(queue)
            for message in waiting:
                WORK[message.task](**message.kwargs)


def by_workers(place: dict[str, Any]) -> str:
    """Submit a transaction whose worker branch has not run yet."""
    tx = distributed_transaction("moved", wait=False, deadline=60, **place)
    tx.enlist("bank.b.deposit", account=1, cents=1)
    tx.enlist("test.a.add", cents=1)
    tx.submit()
    return tx.gid
