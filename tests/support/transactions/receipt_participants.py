"""Participants that commit without a prepare phase: a transaction's only participant, or the last
one after the other has prepared.

Each inserts a `receipt` row with the transaction's id, which reveals missing, unexpected and
duplicate work. Workers load this module with `--include`.
"""

from coordination import participant
from coordination.transactions.participants.context import Context
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions.ledger import execute

ALONE = ("bank_a",)
LAST_AGENT = ("bank_a", "default")
KINDS = {"alone": ALONE, "last-agent": LAST_AGENT}
"""For each transaction name, the databases in which it inserts a receipt."""


def create_tables() -> None:
    for using in LAST_AGENT:
        execute(using, "CREATE TABLE receipt (gid text NOT NULL)")


def drop_tables() -> None:
    for using in LAST_AGENT:
        execute(using, "DROP TABLE IF EXISTS receipt")


def branches(kind: str) -> list[dict[str, object]]:
    """Return the `branches` argument to pass to the task `coordination.transaction.begin`."""
    return [{"participant": f"test.receipt.{using}", "args": {}} for using in KINDS[kind]]


def found(using: str, kind: str) -> list[str]:
    """Return the sorted transaction ids in the `receipt` table for transactions named `kind`,
    including duplicates.
    """
    gids = set(Transaction.objects.filter(name=kind).values_list("gid", flat=True))
    return sorted(gid for (gid,) in execute(using, "SELECT gid FROM receipt") if gid in gids)


def owed(kind: str) -> list[str]:
    """Return the sorted ids of the committed transactions named `kind`."""
    committed = Transaction.objects.filter(name=kind, outcome="committed")
    return sorted(committed.values_list("gid", flat=True))


@participant("test.receipt.bank_a", using="bank_a")
def receipt_a(ctx: Context) -> None:
    execute("bank_a", "INSERT INTO receipt VALUES (%s)", ctx.gid)


@participant("test.receipt.default", using="default")
def receipt_here(ctx: Context) -> None:
    execute("default", "INSERT INTO receipt VALUES (%s)", ctx.gid)
