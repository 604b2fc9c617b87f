from typing import Any

from celery import shared_task

from orders.models import Order


@shared_task(ignore_result=True)
def record_outcome(outcome: dict[str, Any], order_id: str) -> None:
    """Store the outcome of an order's transaction. A repeated call changes nothing."""
    state = Order.State.CONFIRMED if outcome["ok"] else Order.State.REJECTED
    pending = Order.objects.filter(id=order_id, state=Order.State.PENDING)
    pending.update(state=state, reason=outcome["reason"])
