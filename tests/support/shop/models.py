"""Models with every kind of column that a cache may write."""

import uuid

from django.db import models

from coordination.models import VersionedModel


class Maker(models.Model):
    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=20, unique=True)

    class Meta:
        app_label = "shop"

    def __str__(self) -> str:
        return self.name


class Product(models.Model):
    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=20)
    price = models.DecimalField(max_digits=8, decimal_places=2, default=0)
    stock = models.IntegerField(default=0)
    labels = models.JSONField(default=dict)
    maker = models.ForeignKey(Maker, models.CASCADE, null=True)
    code = models.UUIDField(default=uuid.uuid4)
    changed_at = models.DateTimeField(auto_now=True)

    class Meta:
        app_label = "shop"

    def __str__(self) -> str:
        return self.name


class Offer(VersionedModel):
    price = models.IntegerField(default=0)
    text = models.TextField(default="new")

    class Meta(VersionedModel.Meta):
        app_label = "shop"

    def __str__(self) -> str:
        return self.text


TABLES = (Maker, Product, Offer)
