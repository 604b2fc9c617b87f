"""Books invoices in a second database. `ATOMIC_DATABASES` makes each `atomic()` cover both."""

from django.db import transaction
from django.db.models import F
from orders.models import Invoice

from accounting.models import Revenue


@transaction.atomic
def book_invoice(invoice: Invoice) -> None:
    """Mark an invoice as booked and add it to the revenue. A crash leaves both or neither."""
    if not Invoice.objects.filter(pk=invoice.pk, is_booked=False).update(is_booked=True):
        return  # Another process has booked it.
    order = invoice.order
    Revenue.objects.get_or_create(sku=order.product_id)
    Revenue.objects.filter(sku=order.product_id).update(cents=F("cents") + order.cents)


@transaction.atomic
def report() -> list[str]:
    """Return the report's lines. In a block, the revenue includes every invoice that is counted."""
    booked = Invoice.objects.filter(is_booked=True).count()
    return [f"booked invoices: {booked}", *map(str, Revenue.objects.order_by("sku"))]
