import uuid

from django.db import models


class Product(models.Model):
    sku = models.CharField(primary_key=True, max_length=32)
    cents = models.PositiveIntegerField()

    def __str__(self) -> str:
        return self.sku


class Order(models.Model):
    class State(models.TextChoices):
        PENDING = "pending"
        CONFIRMED = "confirmed"
        REJECTED = "rejected"

    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    customer = models.CharField(max_length=32)
    product = models.ForeignKey(Product, on_delete=models.PROTECT)
    quantity = models.PositiveIntegerField()
    cents = models.PositiveBigIntegerField()
    state = models.CharField(max_length=16, choices=State, default=State.PENDING)
    reason = models.TextField(blank=True)
    number = models.PositiveBigIntegerField(null=True, help_text="The order's id in the warehouse.")

    def __str__(self) -> str:
        summary = f"{self.quantity} {self.product_id} for {self.customer}: {self.state}"
        if self.number is not None:
            return f"{summary} as order {self.number}"
        return f"{summary} ({self.reason})" if self.reason else summary


class Invoice(models.Model):
    """Created from the message that an order's transaction publishes."""

    message_id = models.CharField(primary_key=True, max_length=64)
    order = models.ForeignKey(Order, on_delete=models.PROTECT)
    is_booked = models.BooleanField(db_default=False)

    def __str__(self) -> str:
        return f"invoice for order {self.order_id}"
