from django.db import models


class Charge(models.Model):
    """The warehouse's record of a charge at the payment provider."""

    reference = models.CharField(max_length=64, db_index=True, help_text="The provider's id.")
    customer = models.CharField(max_length=32)
    cents = models.PositiveBigIntegerField()
    is_refunded = models.BooleanField(default=False)

    def __str__(self) -> str:
        return f"charge {self.pk}"
