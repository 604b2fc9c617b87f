"""Fenced and versioned test models: plain, multi-table, proxy, and both kinds combined."""

from django.db import models

from coordination.fencing.queryset import FencedManager
from coordination.models import FencedModel, VersionedModel
from coordination.versions.queryset import VersionedManager


class Label:
    """A mutable value without `__eq__`."""

    def __init__(self, text=""):
        self.text = text


class LabelField(models.CharField):
    def from_db_value(self, value, expression, connection):
        return Label(value)

    def get_prep_value(self, value):
        return value.text


class Key(models.Model):
    """An abstract base with an explicit primary key, so the app needs no default auto field."""

    id = models.BigAutoField(primary_key=True)

    class Meta:
        abstract = True
        app_label = "guarded"


class Owner(Key):
    name = models.CharField(max_length=20, default="")

    class Meta(Key.Meta):
        abstract = False

    def __str__(self) -> str:
        return self.name


class Account(FencedModel):
    """A fenced model with a single table."""

    id = models.BigAutoField(primary_key=True)
    owner = models.ForeignKey(Owner, models.CASCADE, null=True, related_name="accounts")
    patron = models.ForeignKey(Owner, models.SET_NULL, null=True, related_name="patronised")
    name = models.CharField(max_length=20, default="")
    balance = models.IntegerField(default=0)

    class Meta:
        app_label = "guarded"


class Savings(Account):
    """A child table. The token is in the parent's table."""

    rate = models.IntegerField(default=0)

    class Meta:
        app_label = "guarded"


class Vault(Owner, FencedModel):
    """A child table that holds the token. The parent is not fenced."""

    gold = models.IntegerField(default=0)

    objects = FencedManager()

    class Meta:
        app_label = "guarded"

    def __str__(self) -> str:
        return self.name


class SmallAccount(Account):
    class Meta:
        proxy = True
        app_label = "guarded"


class Document(VersionedModel):
    """A versioned model with a single table."""

    id = models.BigAutoField(primary_key=True)
    owner = models.ForeignKey(Owner, models.SET_NULL, null=True, related_name="documents")
    title = models.CharField(max_length=40, default="")
    text = models.CharField(max_length=200, default="", blank=True)
    count = models.IntegerField(default=0)

    class Meta:
        app_label = "guarded"

    def __str__(self) -> str:
        return self.title


class Letter(Document):
    """A child table. The version is in the parent's table."""

    to = models.CharField(max_length=40, default="")

    class Meta:
        app_label = "guarded"


class Author(Owner, VersionedModel):
    """A child table that holds the version. The parent is not versioned."""

    objects = VersionedManager()

    class Meta:
        app_label = "guarded"


class Note(Document):
    class Meta:
        proxy = True
        app_label = "guarded"


class Profile(FencedModel):
    """Columns that SQL cannot compare, or that the database does not store as they are given."""

    id = models.BigAutoField(primary_key=True)
    data = models.JSONField(default=dict)
    price = models.DecimalField(max_digits=8, decimal_places=2, default=0)
    ratio = models.FloatField(null=True)
    avatar = models.FileField(default="")
    blob = models.BinaryField(default=b"")
    label = LabelField(max_length=20, default=Label)
    changed_at = models.DateTimeField(auto_now=True)

    class Meta:
        app_label = "guarded"


class Contract(FencedModel, VersionedModel):
    """A model that is both fenced and versioned."""

    id = models.BigAutoField(primary_key=True)
    amount = models.IntegerField(default=0)

    class Meta:
        app_label = "guarded"


class Invoice(VersionedModel, FencedModel):
    """Like `Contract`, with the base classes in the opposite order."""

    id = models.BigAutoField(primary_key=True)
    amount = models.IntegerField(default=0)

    class Meta:
        app_label = "guarded"


class LooseAccount(FencedModel):
    """A model with an unguarded manager, for the system checks to report."""

    objects = models.Manager()

    class Meta:
        app_label = "guarded_loosely"


class LooseDocument(VersionedModel):
    """A model with an unguarded manager, for the system checks to report."""

    objects = models.Manager()

    class Meta:
        app_label = "guarded_loosely"


TABLES = (Owner, Account, Savings, Vault, Document, Letter, Author, Profile, Contract, Invoice)
