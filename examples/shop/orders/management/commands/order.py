from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser

from orders.checkout import place_order
from orders.models import Product


class Command(BaseCommand):
    help = "Place an order."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("customer")
        parser.add_argument("quantity", type=int)
        parser.add_argument("sku")

    def handle(self, *, customer: str, quantity: int, sku: str, **options: Any) -> None:
        if quantity < 1:
            raise CommandError(f"The quantity must be at least 1, not {quantity}.")
        product = Product.objects.filter(sku=sku).first()
        if product is None:
            known = ", ".join(Product.objects.values_list("sku", flat=True))
            raise CommandError(f"Unknown product {sku!r}. The products are: {known}.")
        self.stdout.write(str(place_order(customer, product, quantity)))
