"""Creates invoices as they arrive. Only `shop.consumer_settings` loads this module."""

from coordination import Delivery, consumer
from orders.models import Invoice


@consumer("invoices", atomic=True, timeout=60)
def create_invoice(message: Delivery) -> None:
    """Create an order's invoice. With `atomic=True`, a second delivery does not get this far."""
    Invoice.objects.create(message_id=message.id, order_id=message.body["order"])
