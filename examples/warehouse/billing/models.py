from django.db import models


class Account(models.Model):
    """A customer's prepaid balance."""

    customer = models.CharField(primary_key=True, max_length=32)
    cents = models.PositiveBigIntegerField()

    def __str__(self) -> str:
        return f"{self.customer}: {self.cents} cents"


class Charge(models.Model):
    account = models.ForeignKey(Account, on_delete=models.PROTECT)
    cents = models.PositiveBigIntegerField()
    is_refunded = models.BooleanField(default=False)

    def __str__(self) -> str:
        return f"charge {self.pk}"
