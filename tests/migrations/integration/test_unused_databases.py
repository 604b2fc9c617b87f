"""A database that Concord does not use stops neither `migrate` nor a background process."""

from importlib import import_module

import pytest
from django.db import connection, transaction
from django.db.migrations.state import ProjectState
from django.db.utils import ConnectionHandler
from django.test import TestCase

from coordination.management import pending_migrations


class FormerStoreRouter:
    """Decides as Concord's router does for a database that has left COORDINATION["STORES"]."""

    def allow_migrate(self, db, app_label, model_name=None, **hints):
        return model_name is None


@pytest.mark.django_db(transaction=True)
def test_former_store_gets_the_table_that_its_counter_functions_read(settings):
    name = "0066_counter_deletion"
    migration = import_module(f"coordination.migrations.{name}").Migration(name, "coordination")

    def has_table_after(change):
        with TestCase.captureOnCommitCallbacks(execute=True), connection.schema_editor() as editor:
            change(ProjectState(), editor)
        return "concord_counter_tombstone" in connection.introspection.table_names()

    with transaction.atomic():
        assert not has_table_after(migration.unapply)
        settings.DATABASE_ROUTERS = [FormerStoreRouter()]

        assert has_table_after(migration.apply)
        assert not has_table_after(migration.unapply)
        transaction.set_rollback(True)


def test_consumer_of_a_project_without_databases_waits_for_no_migration(monkeypatch):
    monkeypatch.setattr(pending_migrations, "connections", ConnectionHandler({}))

    assert pending_migrations.wait_for_migrations("consume")
