"""Saving and deleting one versioned row."""

from collections.abc import Callable
from typing import Any

import django
import pytest
from asgiref.sync import async_to_sync
from django.core.serializers import deserialize, serialize
from django.db import connections, transaction
from django.db.models import F

from coordination.exceptions import ConflictError, InvalidArgument
from tests.support.guarded.models import Author, Document, Letter, Note

pytestmark = pytest.mark.cases(oldest="all")


def made(using: str, **values: Any) -> Document:
    return Document.objects.using(using).create(title="a", **values)


def read(using: str, document: Document) -> Document:
    return Document.objects.using(using).get(pk=document.pk)


def stands(using: str) -> tuple[str, int]:
    return Document.objects.using(using).values_list("title", "version").get()


def test_every_save_increments_the_version(using: str) -> None:
    document = made(using)
    assert document.version == 1
    for title in ("b", "c"):
        document.title = title
        document.save()

    assert document.version == 3
    assert stands(using) == ("c", 3)


@pytest.mark.skipif(django.VERSION < (6,), reason="Django leaves the expression in the object")
def test_save_returns_database_computed_values(using: str) -> None:
    document = made(using, count=2)
    document.count = F("count") + 1
    document.save()

    assert (document.__dict__["count"], document.version) == (3, 2)


WRITES: dict[str, Callable[[Document], Any]] = {
    "save": lambda document: document.save(),
    "update_fields": lambda document: document.save(update_fields=["title"]),
    "force_update": lambda document: document.save(force_update=True),
    "save_base": lambda document: document.save_base(),
    "asave": lambda document: async_to_sync(document.asave)(),
    "delete": lambda document: document.delete(),
    "adelete": lambda document: async_to_sync(document.adelete)(),
}


@pytest.mark.parametrize("verb", WRITES)
def test_save_of_an_older_version_is_rejected(using: str, verb: str) -> None:
    late = made(using)
    first = read(using, late)
    first.title = "first"
    first.save()

    late.title = "late"
    with pytest.raises(ConflictError, match=r"was read at version 1 and is now at version 2"):
        WRITES[verb](late)

    assert stands(using) == ("first", 2)
    assert (late.pk, late.version) == (first.pk, 1)  # the instance is unchanged


@pytest.mark.parametrize("verb", WRITES)
def test_save_does_not_recreate_a_deleted_row(using: str, verb: str) -> None:
    late = made(using)
    read(using, late).delete()

    with pytest.raises(ConflictError, match="deleted meanwhile") as told:
        WRITES[verb](late)
    assert not Document.objects.using(using).exists()
    assert (told.value.applied, told.value.store) == (False, using)


@pytest.mark.parametrize("verb", ["save", "delete", "update_fields"])
def test_rejected_save_leaves_the_atomic_block_usable(using: str, verb: str) -> None:
    late = made(using)
    read(using, late).save()
    with transaction.atomic(using=using):
        with pytest.raises(ConflictError):
            WRITES[verb](late)
        late.refresh_from_db()
        late.title = "again"
        late.save()

    assert stands(using) == ("again", 3)


def test_partly_loaded_instance_is_compared_or_rejected(using: str) -> None:
    document = made(using)
    part = Document.objects.using(using).only("title", "version").get(pk=document.pk)
    document.save()
    with pytest.raises(ConflictError):
        part.save()
    for rows in (Document.objects.only("title"), Document.objects.defer("version")):
        blind = rows.using(using).get()
        for verb in ("save", "update_fields", "delete"):
            with pytest.raises(InvalidArgument, match="read without its version"):
                WRITES[verb](blind)
    assert stands(using) == ("a", 2)


def test_partial_refresh_does_not_hide_a_conflict(using: str) -> None:
    late = made(using)
    first = read(using, late)
    first.title = "first"
    first.save()

    late.refresh_from_db(fields=["title"])
    with pytest.raises(ConflictError):
        late.save()
    late.refresh_from_db()
    late.save()
    assert stands(using) == ("first", 3)


def test_an_object_made_with_the_key_of_a_row_overwrites_nothing(using: str) -> None:
    document = made(using)
    with pytest.raises(ConflictError, match="exists already"):
        Document(pk=document.pk, title="b").save(using=using)
    Document(pk=document.pk + 1, title="b").save(using=using)
    assert Document.objects.using(using).count() == 2


def test_a_version_that_is_no_number_is_refused_before_anything_is_sent(using: str) -> None:
    document = made(using)
    document.version = "2"  # type: ignore[assignment]
    with connections[using].execute_wrapper(lambda *_: pytest.fail("something was sent")):
        with pytest.raises(InvalidArgument, match="invalid version '2'"):
            document.save()


def test_a_child_table_is_compared_by_the_version_of_its_parent(using: str) -> None:
    letter = Letter(title="a", to="x")
    letter.save(using=using)
    late = Letter.objects.using(using).get()
    letter.to = "y"
    letter.save(update_fields=["to"])

    late.to = late.title = "late"
    for fields in (None, ["to"], ["title"]):
        with transaction.atomic(using=using):
            with pytest.raises(ConflictError):
                late.save(update_fields=fields)
            assert Letter.objects.using(using).values_list("title", "to").get() == ("a", "y")
    with pytest.raises(ConflictError):
        late.delete()
    with pytest.raises(ConflictError):
        (late_parent := Document.objects.using(using).get()) and letter.save()
        late_parent.save()
    letter.refresh_from_db()
    assert letter.delete()[0] == 2


def test_deleted_row_with_an_unversioned_parent_does_not_come_back(using: str) -> None:
    rows = Author.objects.using(using)
    author = rows.create()
    rows.all().delete()
    with pytest.raises(ConflictError, match="deleted meanwhile"):
        author.save()
    assert not rows.exists()


def test_proxy_model_is_versioned_too(using: str) -> None:
    document = made(using)
    note = Note.objects.using(using).get()
    document.save()
    with pytest.raises(ConflictError):
        note.save()
    assert Note.objects.using(using).update(title="n") == 1
    with pytest.raises(ConflictError):
        document.save()


def test_loaddata_overwrites_and_increments_the_version(using: str) -> None:
    document = made(using)
    old = serialize("json", Document.objects.using(using).all())
    late = read(using, document)
    for title in ("b", "c"):
        document.title = title
        document.save()

    for row in deserialize("json", old, using=using):
        row.save(using=using)
    assert stands(using) == ("a", 4)
    for reader in (late, document):
        with pytest.raises(ConflictError):
            reader.save()
    Document.objects.using(using).all().delete()
    for row in deserialize("json", old, using=using):
        row.save(using=using)
    assert stands(using) == ("a", 1)
