"""The router with invalid settings."""

import pytest
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import router
from django.db.migrations.state import ModelState, ProjectState


@pytest.fixture
def model(settings):
    settings.DATABASE_ROUTERS = ["coordination.routers.CoordinationRouter"]
    settings.COORDINATION = {"NODE": "?"}
    return apps.get_model("coordination", "lockrow")


def test_model_checks_get_an_answer(model):
    assert router.allow_migrate_model("default", model)


def test_a_migration_stops(model):
    historical = ModelState.from_model(model).render(ProjectState().apps)

    with pytest.raises(ImproperlyConfigured, match="not a valid node name"):
        router.allow_migrate_model("default", historical)
