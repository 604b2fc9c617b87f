"""The consumer of the mail room's reminders, which `concord run` starts."""

from django.conf import settings

from coordination import Delivery, consumer, queue

# Only the staged demo publishes reminders, and health would report a consumer that is not running.
if getattr(settings, "DEMO_SCENES", False):

    @consumer("bank.reminders", concurrency=1, atomic=True, timeout=30)
    def remind(message: Delivery) -> None:
        """Send the customer one more statement, even if the reminder is delivered twice."""
        statement = {"account": message.body["customer"], "month": "2026-11", "to": "Aachen"}
        queue("bank.statements").publish(statement)
