"""The router with invalid settings, and beside a project's routers."""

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


class OnlyWitnessesOfBankA:
    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return (db, model_name) == ("bank_a", "witness")


def test_commit_records_go_where_witnesses_do(settings):
    settings.DATABASE_ROUTERS = [OnlyWitnessesOfBankA()]
    record = apps.get_model("coordination", "commitrecord")

    assert router.allow_migrate_model("bank_a", record)
    assert not router.allow_migrate_model("bank_b", record)
