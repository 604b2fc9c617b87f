"""Asks the workers on a Celery broker which of them consume from a queue."""

from typing import Any, Final

REPLY_S: Final = 1.0


def hostnames(connection: Any, *, app: Any, queue: str) -> list[str]:
    """Return the host name of each worker of the queue that answers Celery's remote control."""
    if connection.transport.driver_type not in ("amqp", "redis"):
        return []
    mailbox = app.control.mailbox(connection)
    mailbox.producer_pool = None  # whose connections have no deadline
    replies = mailbox.multi_call("active_queues", timeout=REPLY_S)
    return [
        hostname
        for reply in replies
        for hostname, queues in reply.items()
        if isinstance(queues, list) and any(each["name"] == queue for each in queues)
    ]
