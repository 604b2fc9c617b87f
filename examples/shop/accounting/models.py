from django.db import models


class Revenue(models.Model):
    """The sum of a product's booked invoices."""

    sku = models.CharField(primary_key=True, max_length=32)
    cents = models.PositiveBigIntegerField(default=0)

    def __str__(self) -> str:
        return f"{self.sku} revenue: {self.cents} cents"
