"""The migrations reuse model classes, and still create the schema that `RunPython` creates."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import pytest
from django.db import migrations
from django.db.migrations.loader import MigrationLoader

from coordination.migrations._schema_code import RunSchemaCode
from tests.support.scratch_databases import scratch_database

SETUP = """
import json, sys
import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection

database, query = json.load(sys.stdin)
settings.configure(
    SECRET_KEY="only-for-tests",
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "coordination"],
    DATABASES={"default": database},
    COORDINATION={"NODE": "shop"},
)
django.setup()
"""
USE_RUN_PYTHON = """
from coordination.migrations._schema_code import RunSchemaCode
del RunSchemaCode.database_forwards
call_command("migrate", "auth", verbosity=0)
call_command("migrate", "coordination", "0048", verbosity=0)
"""
MIGRATE = """
from collections import Counter
from django.db.models.signals import class_prepared

builds = Counter()
class_prepared.connect(lambda sender, **_: builds.update([sender.__name__]), weak=False)
call_command("migrate", verbosity=0)
with connection.cursor() as cursor:
    cursor.execute(query)
    print(json.dumps({"schema": sorted(cursor.fetchall()), "builds": builds}))
"""
SCHEMAS = {
    "sqlite": "SELECT sql FROM sqlite_master WHERE sql IS NOT NULL",
    "postgresql": """
SELECT pg_get_functiondef(oid) FROM pg_proc WHERE starts_with(proname, 'concord_')
UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
UNION ALL SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint
UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
UNION ALL SELECT definition FROM pg_views WHERE schemaname = 'public'
UNION ALL SELECT concat_ws(' ', relname, reloptions, relacl) FROM pg_class
    WHERE starts_with(relname, 'concord_')
UNION ALL SELECT concat_ws(' ', table_name, ordinal_position, column_name, data_type, is_nullable,
    collation_name, column_default) FROM information_schema.columns WHERE table_schema = 'public'
""",
}
PERMISSIONS = """
UNION ALL SELECT codename || ' ' || coalesce(auth_group.name, '') FROM auth_permission
LEFT JOIN auth_group_permissions ON permission_id = auth_permission.id
LEFT JOIN auth_group ON group_id = auth_group.id
"""


def run_on_new_database(vendor, script):
    with ExitStack() as stack:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        if vendor == "postgresql":
            name = f"schema_code_{os.getpid()}"
            database = stack.enter_context(scratch_database(os.environ["DATABASE_URL"], name))
        arguments = json.dumps([database, SCHEMAS[vendor] + PERMISSIONS])
        command = [sys.executable, "-c", SETUP + script]
        return json.loads(subprocess.check_output(command, input=arguments, text=True))


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("vendor", SCHEMAS)
def test_new_database_equals_an_upgraded_one_without_rebuilding_models(vendor):
    upgraded = run_on_new_database(vendor, USE_RUN_PYTHON + MIGRATE)

    new = run_on_new_database(vendor, MIGRATE)

    assert new["schema"] == upgraded["schema"]
    assert new["builds"]["Witness"] == 2  # by CreateModel, and for post_migrate


def test_no_migration_uses_plain_run_python():
    for (app, name), migration in MigrationLoader(None).disk_migrations.items():
        for operation in migration.operations:
            if app == "coordination" and isinstance(operation, migrations.RunPython):
                assert isinstance(operation, RunSchemaCode), name
