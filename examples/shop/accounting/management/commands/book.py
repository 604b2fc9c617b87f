from typing import Any

from django.core.management.base import BaseCommand
from orders.models import Invoice

from accounting.booking import book_invoice, report


class Command(BaseCommand):
    help = "Book the new invoices in the accounting database, and print the revenue."

    def handle(self, **options: Any) -> None:
        for invoice in Invoice.objects.filter(is_booked=False).select_related("order"):
            book_invoice(invoice)
        for line in report():
            self.stdout.write(line)
