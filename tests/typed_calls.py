"""Right and wrong calls of the public API, which mypy checks. This module never runs.

An unused `type: ignore` is an error too, so mypy must report exactly the wrong calls.
"""

from typing import assert_type

import coordination
from coordination import TCC, Saga, consumer, distributed_transaction, participant, queue
from coordination.caches import WriteBackCache, get_cache
from coordination.django_tasks import cancle  # type: ignore[attr-defined]  # noqa: F401
from coordination.transactions import Context, Step


@participant("place")
def place(ctx: Context, sku: str) -> dict[str, int]:
    return {}


class Charge(Saga):
    retry_on = (ConnectionError,)

    def action(self, ctx: Context, order: int) -> str:
        return ""


class Hold(TCC):
    def reserve(self, ctx: Context, charge: str) -> None: ...


tx = distributed_transaction("checkout")
order = tx.enlist(place, sku="A")
charge = tx.enlist(Charge, order=order["id"])
hold: Step = tx.enlist(Hold, charge=charge)
assert_type(order.result(), dict[str, int])
assert_type(charge.result(), str)
assert_type(tx.enlist(Charge, order=1, after=[order, hold]).result(), str)
assert_type(tx.enlist(place, sku="A", pivot=True).result(), dict[str, int])
tx.enlist("place", anything=1)
tx.enlist(place, sku=1)  # type: ignore[call-overload]
tx.enlist(place)  # type: ignore[call-overload]
tx.enlist(Charge, order="1")  # type: ignore[call-overload]
tx.enlist(Hold, chrage="1")  # type: ignore[call-overload]


coordination.lokc("a")  # type: ignore[attr-defined]
distributed_transaction("a", protocol="saga")
distributed_transaction("a", protocol="sagaa")  # type: ignore[arg-type]
consumer("a", pool="processes")
consumer("a", pool="process")  # type: ignore[arg-type]
queue("a").run(print, pool="thread")  # type: ignore[arg-type]
get_cache().delete_on_commit("a")
get_cache().delete_on_comit("a")  # type: ignore[attr-defined]
assert_type(get_cache("a", backend=WriteBackCache), WriteBackCache)
