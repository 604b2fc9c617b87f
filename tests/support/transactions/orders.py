"""Participants that begin nested transactions: `test.order.<alias>` and `test.order.held`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from coordination import TCC, distributed_transaction, participant
from coordination.transactions.participants.context import Context
from tests.support.transactions.ledger import ALIASES, execute
from tests.support.transactions.saga_steps import hooks

Parts = Sequence[tuple[str, Mapping[str, Any]]]
TO_B = ("test.b.add", {"cents": 10})
TO_HOME = ("test.home.add", {"cents": 10})


def order(
    ctx: Context, using: str, parts: Parts, *, cents: int = 0, no: str = "", **options: Any
) -> None:
    """Withdraw money and enlist `parts` in a nested transaction. With `no`, then vote no."""
    if cents:
        execute(using, "UPDATE ledger SET amount = amount - %s WHERE id = 1", cents)
    if hooks.pop("idle", None) is None:
        with distributed_transaction("parts", **options) as tx:
            for name, args in parts:
                tx.enlist(name, **args)
    hooks.get("order", lambda: None)()
    if no:
        ctx.vote_no(no)


def _bound(using: str) -> Callable[..., None]:
    def run(ctx: Context, parts: Parts, **args: Any) -> None:
        order(ctx, using, parts, **args)

    run.__qualname__ = f"order.{using}"
    return run


for _using in ALIASES:
    participant(f"test.order.{_using}", using=_using)(_bound(_using))


class Held(TCC):
    """An order that is reserved in `bank_b`."""

    name = "test.order.held"
    using = "bank_b"
    external = False

    def reserve(self, ctx: Context, parts: Parts) -> None:
        order(ctx, self.using, parts, cents=10)

    def confirm(self, ctx: Context, parts: Parts) -> None:
        hooks.get("confirm", lambda: None)()

    def cancel(self, ctx: Context, parts: Parts) -> None:
        execute(self.using, "UPDATE ledger SET amount = amount + 10 WHERE id = 1")
