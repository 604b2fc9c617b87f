from django.db import models

from coordination.models import FencedModel, VersionedModel


class Step(models.Model):  # noqa: DJ008
    """A participant or a task ran."""

    scenario = models.TextField()
    name = models.TextField()


class Product(models.Model):  # noqa: DJ008
    name = models.TextField()


class Offer(models.Model):  # noqa: DJ008
    name = models.TextField()
    cents = models.IntegerField()


class Account(FencedModel):
    cents = models.IntegerField(default=0)


class Document(VersionedModel):
    title = models.TextField()
