"""The bank's models. Both databases have the same tables."""

from django.db import models

from coordination.models import FencedModel
from examples.bank import money


class Account(models.Model):
    """A customer's balances in cents; `fees` is what the bank earned from this account."""

    id = models.PositiveBigIntegerField(primary_key=True)
    name = models.CharField(max_length=64)
    savings = models.BigIntegerField(default=money.OPENING_SAVINGS)
    checking = models.BigIntegerField(default=money.OPENING_CHECKING)
    fees = models.BigIntegerField(default=0)

    class Meta:
        db_table = "bank_account"
        constraints = (
            models.CheckConstraint(name="bank_savings_floor", condition=models.Q(savings__gte=0)),
            models.CheckConstraint(
                name="bank_checking_floor",
                condition=models.Q(checking__gte=-money.OVERDRAFT_LIMIT),
            ),
        )

    def __str__(self) -> str:
        return f"{self.name} ({self.pk})"


class Drawer(models.Model):
    """Net cash that customers of the other database paid in or withdrew, in cents."""

    id = models.PositiveSmallIntegerField(primary_key=True)
    cash = models.BigIntegerField(default=0)

    class Meta:
        db_table = "bank_drawer"

    def __str__(self) -> str:
        return f"drawer {self.pk}"


class Application(models.Model):
    """A customer's request for a loan or a card. It holds no money."""

    gid = models.CharField(max_length=64, primary_key=True)

    class Meta:
        db_table = "bank_application"

    def __str__(self) -> str:
        return f"application {self.pk}"


class InterestRate(FencedModel):
    """The interest rate, which a clerk may change only while holding its lock."""

    id = models.PositiveSmallIntegerField(primary_key=True)
    basis_points = models.IntegerField(default=0)

    class Meta:
        db_table = "bank_interest_rate"

    def __str__(self) -> str:
        return f"{self.basis_points} basis points"


class Visits(models.Model):
    """How often a customer has come to a teller. A write-back cache writes these rows."""

    customer = models.PositiveBigIntegerField(primary_key=True)
    count = models.IntegerField(default=0)

    class Meta:
        db_table = "bank_visits"

    def __str__(self) -> str:
        return f"customer {self.pk}: {self.count} visits"


class LoyaltyCard(models.Model):
    """A customer's loyalty points, which a Celery task adds. They are not money."""

    customer = models.PositiveBigIntegerField(primary_key=True)
    points = models.IntegerField(default=0)

    class Meta:
        db_table = "bank_loyalty_card"

    def __str__(self) -> str:
        return f"customer {self.pk}: {self.points} points"
