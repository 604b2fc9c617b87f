"""Turns an order into one transaction of the warehouse, and collects the results."""

from typing import Any

from django.db import transaction

from orders import warehouse
from orders.models import Invoice, Order, Product
from orders.tasks import record_outcome


def place_order(customer: str, product: Product, quantity: int) -> Order:
    """Save a pending order and begin its transaction. The task `record_outcome` completes it."""
    order = Order.objects.create(
        customer=customer, product=product, quantity=quantity, cents=product.cents * quantity
    )
    transaction.on_commit(lambda: warehouse.send("transaction.begin", **_transaction(order)))
    return order


def settle_pending_orders() -> None:
    """Complete the orders whose request or callback was lost, and fetch the order numbers."""
    for order in Order.objects.filter(number=None).exclude(state=Order.State.REJECTED):
        # The key makes this idempotent: a transaction that already exists is not run again.
        gid = warehouse.call("transaction.begin", **_transaction(order))["gid"]
        status = warehouse.call("transaction.status", gid=gid, results=True)
        if status["outcome"] is not None:
            outcome = {"ok": status["outcome"] == "committed", "reason": status["reason"]}
            record_outcome(outcome, str(order.id))
        if status["results"] is not None:
            _charge, reservation, *_ = status["results"]
            Order.objects.filter(pk=order.pk).update(number=reservation["id"])


def create_invoices() -> None:
    """Consume the queue `invoices` until it is empty."""
    while messages := warehouse.call("queue.reserve", name="invoices", batch=100)["messages"]:
        for message in messages:
            # A message may be delivered twice, but keeps its id.
            Invoice.objects.get_or_create(
                message_id=message["id"], order_id=message["body"]["order"]
            )
        warehouse.call("queue.ack", name="invoices", receipts=[m["receipt"] for m in messages])


def units_sold(product: Product) -> int:
    """Return the product's counter, to which each confirmed order has added its quantity."""
    return int(warehouse.call("counter.get", name=f"sold:{product.sku}")["value"])


def _transaction(order: Order) -> dict[str, Any]:
    """Return the arguments of `transaction.begin`. If a step fails, the charge is refunded."""
    order_id, sku = str(order.id), order.product_id
    branches = {
        "billing.charge": {"customer": order.customer, "cents": order.cents},
        "stock.reserve": {"sku": sku, "quantity": order.quantity},
        "concord.queue.publish": {"queue": "invoices", "messages": [{"body": {"order": order_id}}]},
        "concord.counter.add": {"counter": f"sold:{sku}", "amount": order.quantity},
    }
    return {
        "name": "checkout",
        "protocol": "saga",
        "key": order_id,
        "deadline": 30,
        "branches": [{"participant": name, "args": args} for name, args in branches.items()],
        "then": record_outcome.s(order_id).set(queue="shop"),
    }
