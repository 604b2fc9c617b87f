from django.db import models


class Item(models.Model):
    sku = models.CharField(primary_key=True, max_length=32)
    available = models.PositiveIntegerField()

    def __str__(self) -> str:
        return f"{self.sku}: {self.available} available"
