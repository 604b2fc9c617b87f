"""Fenced and versioned rows and values. The state is the stored number, or None without one."""

from django.db.models import F

from coordination import fenced_value, optimistic
from coordination.fencing import FencedQuerySet
from coordination.versions import VersionedQuerySet
from tests.support.guarded.models import Account, Document
from tests.support.interruptions.table import Scene, rows

TOKEN = {"token": 7}


class FencedRow(Scene):
    label, subject_class = "FencedModel", Account
    stores, before = ("postgresql", "sqlite"), 5
    column, is_orm = "balance", True

    def objects(self):
        return Account.objects.using(self.world.database).fenced(7)

    def set_up(self):
        self.subject = self.row = self.objects().create(**{self.column: 5})
        self.pk = self.row.pk
        setattr(self.row, self.column, 7)

    def state(self):
        return self.objects().filter(pk=self.pk).values_list(self.column, flat=True).first()

    def go_on(self):
        self.objects().filter(pk=self.pk).update(**{self.column: F(self.column) + 1})


class FencedRows(FencedRow):
    label, subject_class = "FencedQuerySet", FencedQuerySet

    def set_up(self):
        super().set_up()
        self.subject = self.objects().filter(pk=self.pk)


class NewFencedRows(FencedRows):
    before = None

    def set_up(self):
        super().set_up()
        self.subject.delete()

    def go_on(self):
        self.objects().update_or_create(pk=self.pk)


class Versioned:
    column = "count"

    def objects(self):
        return Document.objects.using(self.world.database)


class VersionedRow(Versioned, FencedRow):
    label, subject_class = "VersionedModel", Document


class VersionedRows(Versioned, FencedRows):
    label, subject_class = "VersionedQuerySet", VersionedQuerySet


class NewVersionedRows(Versioned, NewFencedRows):
    label, subject_class = "VersionedQuerySet", VersionedQuerySet


class FencedValue(Scene):
    label, subject_class = "fenced_value", type(fenced_value("a", using="redis"))
    stores, before = ("redis",), 5

    def set_up(self):
        self.subject = fenced_value(self.name, using=self.using)
        self.subject.set(5, token=1)

    def state(self):
        return self.subject.get()

    def go_on(self):
        self.subject.claim(9)
        self.subject.set(1, token=9)


class Optimistic(Scene):
    label, stores, before = "optimistic", ("redis", "postgresql", "sqlite"), 5

    def set_up(self):
        optimistic.run(lambda attempt: attempt.set(5), self.name, using=self.using)

    def state(self):
        return optimistic.run(lambda attempt: attempt.value, self.name, using=self.using)

    def run(self):
        optimistic.run(add_two, self.name, using=self.using)

    async def arun(self):
        await optimistic.arun(add_two, self.name, using=self.using)

    def loop(self):
        for attempt in optimistic(self.name, using=self.using):
            with attempt:
                add_two(attempt)

    go_on = run


def add_two(attempt):
    attempt.set(attempt.value + 2)


def row(scene):
    return [scene.row]


def queryset_rows(existing, new):
    values = {existing.column: 7}
    with_key = values | {"pk": lambda scene: scene.pk}
    return [
        *rows(existing, "update aupdate", kwargs=values, after=7, returns=1),
        *rows(existing, "update_or_create aupdate_or_create", values, after=7),
        *rows(existing, "bulk_update abulk_update", row, [existing.column], after=7),
        *rows(existing, "delete adelete", after=None),
        *rows(new, "get_or_create aget_or_create", kwargs=with_key, after=7),
        *rows(new, "bulk_create abulk_create", row, after=7),
        *rows(new, "create acreate", kwargs=with_key, after=7),
    ]


ROWS = [
    *rows(FencedRow, "save asave", kwargs=TOKEN, after=7),
    *rows(FencedRow, "delete adelete", kwargs=TOKEN, after=None),
    *rows(FencedRows, "claim aclaim", returns=lambda account: account.balance == 5),
    *queryset_rows(FencedRows, NewFencedRows),
    *rows(VersionedRow, "save asave", after=7),
    *rows(VersionedRow, "delete adelete", after=None),
    *queryset_rows(VersionedRows, NewVersionedRows),
    *rows(FencedValue, "set", 7, kwargs=TOKEN, after=7),
    *rows(FencedValue, "delete", kwargs=TOKEN, after=None),
    *rows(FencedValue, "claim", 7, returns=5),
    *rows(FencedValue, "get", returns=5),
    *rows(FencedValue, "read"),
    *rows(Optimistic, "run arun", after=7),
    *rows(Optimistic, "loop", after=7, covers="Attempt.__enter__ Attempt.__exit__"),
]
