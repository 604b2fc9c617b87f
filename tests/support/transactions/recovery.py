"""Store a transaction as if its caller had died, then run the sweeper and the workers in
process.
"""

from coordination import distributed_transaction
from coordination.transactions.core.types import NewTransaction, Phase, Protocol
from coordination.transactions.execution import worker
from coordination.transactions.participants.branch_plan import build_branches, make_enlistment
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.backends import store
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions import broker, ledger

PAST = "UPDATE concord_transaction SET next_at = now() - interval '1 second'"
MOVE = [("test.a.add", {"cents": -10}), ("test.b.add", {"cents": 10})]


def begun(parts: list[tuple[str, dict[str, int]]] = MOVE, *, deadline_ms: int = 60_000) -> str:
    """Store a transaction whose caller died before running any branch."""
    tx = distributed_transaction("lost")
    new = NewTransaction(
        gid=tx.gid,
        name="lost",
        protocol=Protocol.TWO_PHASE,
        node="bank",
        key=None,
        digest="d",
        deadline_ms=deadline_ms,
        resend_after_ms=2_000,
        mailbox="",
        then_signature=None,
        branches=build_branches(
            [make_enlistment(name, args) for name, args in parts], coordinator="default"
        ),
        by="a caller that died",
    )
    assert store().begin(new).created
    return tx.gid


def sweep() -> int:
    """Make every open transaction due, and sweep once."""
    ledger.execute("default", f"{PAST} WHERE ended_at IS NULL")
    ledger.execute("default", "UPDATE concord_branch SET next_at = NULL")
    return sweeper.sweep_once()


def work_off() -> None:
    """Deliver the waiting messages as a worker would."""
    for phase, task in ((Phase.PREPARE, worker.prepare), (Phase.FINISH, worker.finish)):
        waiting = broker.messages(f"bank.{phase}")
        with broker.queues() as client:
            client.delete(f"bank.{phase}")
        for message in waiting:
            task(**message.kwargs)


def row(gid: str) -> Transaction:
    return Transaction.objects.get(gid=gid)
