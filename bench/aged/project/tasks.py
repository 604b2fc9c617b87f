"""A task that succeeds, one that is scheduled, and one that fails."""

from django.tasks import task

from coordination import Reject


@task
def send_receipt(order_id: int) -> dict[str, bool]:
    return {"sent": True}


@task
def remind(order_id: int) -> None:
    pass


@task
def call_webhook(order_id: int) -> None:
    raise Reject("The partner does not know this order.")
