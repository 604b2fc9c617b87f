from typing import Any

from celery.exceptions import TimeoutError as NoResponse
from django.core.management.base import BaseCommand, CommandError

from orders import checkout, warehouse
from orders.models import Invoice, Order, Product


class Command(BaseCommand):
    help = "Settle pending orders, create invoices and print a report. Run it every few minutes."

    def handle(self, **options: Any) -> None:
        try:
            # Both steps are idempotent. The lock only keeps two machines from repeating the work.
            with warehouse.lock("shop:sync", ttl=300):
                checkout.settle_pending_orders()
                checkout.create_invoices()
            self.print_report()
        except warehouse.WarehouseError as error:
            raise CommandError(error) from error
        except NoResponse as error:
            raise CommandError("The warehouse does not respond. Start its workers.") from error

    def print_report(self) -> None:
        for order in Order.objects.order_by("customer", "product"):
            self.stdout.write(str(order))
        self.stdout.write(f"invoices: {Invoice.objects.count()}")
        for product in Product.objects.order_by("sku"):
            self.stdout.write(f"{product} sold: {checkout.units_sold(product)}")
