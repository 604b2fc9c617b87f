from django.db import models


class Item(models.Model):
    sku = models.CharField(primary_key=True, max_length=32)
    available = models.PositiveIntegerField()

    def __str__(self) -> str:
        return f"{self.sku}: {self.available} available"


class Order(models.Model):
    """Items that are set aside for shipping."""

    item = models.ForeignKey(Item, on_delete=models.PROTECT)
    quantity = models.PositiveIntegerField()

    def __str__(self) -> str:
        return f"order {self.pk}"
