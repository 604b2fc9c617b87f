"""Fenced and versioned models whose other bases have managers."""

from django.contrib.auth.base_user import AbstractBaseUser, BaseUserManager
from django.db import models

from coordination.models import FencedModel, VersionedModel


class Person(AbstractBaseUser):
    id = models.BigAutoField(primary_key=True)
    name = models.CharField(max_length=20, unique=True)
    changed_at = models.DateTimeField(auto_now=True)

    objects = BaseUserManager()

    USERNAME_FIELD = "name"

    class Meta:
        abstract = True

    def save(self, *, update_fields=None, **options):
        """Also save the time of the change, as django-model-utils does."""
        names = update_fields and {*update_fields, "changed_at"}
        super().save(update_fields=names, **options)


class SoftQuerySet(models.QuerySet):
    def delete(self):
        return self.update(is_deleted=True)


class AliveManager(models.Manager):
    def get_queryset(self):
        return SoftQuerySet(self.model, using=self._db).filter(is_deleted=False)


class Soft(models.Model):
    id = models.BigAutoField(primary_key=True)
    is_deleted = models.BooleanField(default=False)

    objects = AliveManager()
    everything = models.Manager()  # noqa: DJ012

    class Meta:
        abstract = True

    def delete(self, *args, **kwargs):
        self.is_deleted = True
        self.save()


class Named(models.Model):
    """Its only manager is not called `objects`."""

    is_deleted = models.BooleanField(default=False)

    alive = AliveManager()

    class Meta:
        abstract = True


def model(*bases):
    """Define a model with these bases. Its `Meta` is the first one's, as if it had none."""
    meta = type("Meta", (bases[0].Meta,), {"app_label": "guarded_loosely"})
    name = "".join(base.__name__.removesuffix("Model") for base in bases)
    globals()[name] = type(name, bases, {"__module__": __name__, "Meta": meta})
    return globals()[name]


def in_each_order(base):
    return [
        model(VersionedModel, base),
        model(base, VersionedModel),
        model(FencedModel, base),
        model(base, FencedModel),
        model(VersionedModel, base, FencedModel),
    ]


USERS = in_each_order(Person)
SOFT = in_each_order(Soft)
NAMED = in_each_order(Named)
