"""The models and participants that the guide's contract tests check."""

from django.db import models

from coordination import Saga, participant


class Stock(models.Model):  # noqa: DJ008
    sku = models.CharField(max_length=20, unique=True)
    left = models.IntegerField()


class Account(models.Model):  # noqa: DJ008
    cents = models.IntegerField()


@participant("stock.reserve", using="warehouse")
def reserve(ctx, sku, qty):
    rows = Stock.objects.using("warehouse").filter(sku=sku, left__gte=qty)
    if not rows.update(left=models.F("left") - qty):
        ctx.vote_no("out of stock")


class Refund(Saga):
    name = "payment.refund"

    def action(self, ctx, account, cents):
        Account.objects.filter(pk=account).update(cents=models.F("cents") + cents)

    def compensate(self, ctx, account, cents):
        self.action(ctx, account, -cents)
