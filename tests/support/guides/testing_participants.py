"""The model and the participant that the guide's contract tests check."""

from django.db import models

from coordination import participant


class Stock(models.Model):  # noqa: DJ008
    sku = models.CharField(max_length=20, unique=True)
    left = models.IntegerField()


@participant("stock.reserve", using="warehouse")
def reserve(ctx, sku, qty):
    rows = Stock.objects.using("warehouse").filter(sku=sku, left__gte=qty)
    if not rows.update(left=models.F("left") - qty):
        ctx.vote_no("out of stock")
