"""One model of each kind."""

from django.db import models

from coordination.models import FencedModel, VersionedModel


class Entry(models.Model):
    note = models.CharField(max_length=200)

    def __str__(self):
        return self.note


class Account(FencedModel):
    balance = models.IntegerField(default=0)


class Document(VersionedModel):
    title = models.CharField(max_length=100)
