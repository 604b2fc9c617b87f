"""A fenced or versioned model keeps the managers of its other bases, and guards their writes."""

import pickle

import pytest
from django.apps import apps
from django.db import connections
from django.db.migrations.state import ModelState, StateApps
from django.db.models import QuerySet

from coordination import ConflictError, InvalidArgument
from coordination.models import FencedModel, VersionedModel
from tests.support.guarded.models import LooseDocument
from tests.support.guarded.other_bases import NAMED, SOFT, USERS, AliveManager, SoftQuerySet


@pytest.fixture(params=SOFT, ids=lambda model: model.__name__)
def model(request, on_postgresql):
    with connections["default"].schema_editor() as editor:
        editor.create_model(request.param)
    yield request.param
    with connections["default"].schema_editor() as editor:
        editor.delete_model(request.param)


def writing(manager):
    return manager.fenced(1) if issubclass(manager.model, FencedModel) else manager.all()


def test_manager_keeps_its_filter_and_queryset_and_is_guarded(model, monkeypatch):
    monkeypatch.setattr(apps, "get_model", apps.get_registered_model)  # its app is not installed
    rows = pickle.loads(pickle.dumps(writing(model.objects)))  # noqa: S301
    row = rows.create()

    assert isinstance(rows, SoftQuerySet)
    assert rows.delete() == 1

    assert not model.objects.exists()
    assert not model._default_manager.exists()
    row.refresh_from_db()  # through the base manager
    assert model.everything.get().is_deleted
    if issubclass(model, VersionedModel):
        assert row.version == 2
    if issubclass(model, FencedModel):
        with pytest.raises(InvalidArgument, match="needs a token"):
            model.everything.update(is_deleted=False)


@pytest.mark.parametrize("model", SOFT[:2], indirect=True)
def test_other_base_can_delete_by_saving(model):
    row = model.objects.create()
    stale = model.objects.get()

    row.delete()

    assert model.everything.get().is_deleted
    with pytest.raises(ConflictError):
        stale.delete()


@pytest.mark.parametrize("model", NAMED)
def test_default_manager_is_the_other_bases(model):
    assert isinstance(model._default_manager, AliveManager)


@pytest.mark.parametrize("model", [*SOFT, *NAMED, *USERS])
def test_no_manager_is_reported(model):
    assert [each for each in model.check() if each.id.startswith("concord")] == []


@pytest.mark.parametrize("model", [*SOFT, *NAMED, *USERS])
def test_model_of_a_migration_has_its_base_manager(model):
    historical = ModelState.from_model(model).render(StateApps(set(), {}))

    assert type(historical._base_manager.all()) is QuerySet


def test_hint_shows_how_to_combine_a_manager_of_the_model_itself():
    (error,) = (each for each in LooseDocument.check() if each.id == "concord.E031")

    assert "(Manager.from_queryset(VersionedQuerySet))" in error.hint
