"""`python -m tests.support.setups.project.scenarios NAME`: migrate, run a scenario, print its
failures.
"""

import json
import sys
from pathlib import Path

import django
import freezegun
import time_machine
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections


def migrate():
    call_command("check", fail_level="ERROR", stdout=sys.stderr)
    call_command("migrate", run_syncdb=True, verbosity=0)


def only_migrate(workout):
    migrate()
    return {}


def plain(workout):
    migrate()
    failures = workout.run(workout.ALL)
    if connection.vendor == "postgresql":
        call_command("concord", "sweep", "--once", stdout=sys.stderr)
        call_command("concord", "observe", "--once", stdout=sys.stderr)
    return failures


def lagging_replica(workout):
    """The replica sees the project's rows at once, and Concord's rows never."""
    migrate()
    with connection.cursor() as cursor:
        cursor.execute("CREATE SCHEMA lagging")
        for table in connection.introspection.table_names():
            if table.startswith("concord_"):
                cursor.execute(f"CREATE TABLE lagging.{table} (LIKE {table})")
    return plain(workout)


def rotating_password(workout):
    failures = plain(workout)
    with connection.cursor() as cursor:
        cursor.execute("ALTER ROLE CURRENT_USER PASSWORD 'second'")
        Path(settings.PASSWORD_FILE).write_text("second")
        cursor.execute(
            "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity "
            "WHERE datname = current_database() AND usename = current_user "
            "AND pid <> pg_backend_pid()"
        )
    connections.close_all()
    return failures | workout.run(workout.ALL)


def tenants(workout):
    from django.core.cache import cache
    from django_tenants.utils import tenant_context

    from tests.support.setups.project.shop.models import Entry
    from tests.support.setups.project.tenants.models import Tenant

    call_command("makemigrations", "shop", "tenants", verbosity=0)
    call_command("migrate_schemas", shared=True, verbosity=0)
    both = [Tenant(schema_name="north"), Tenant(schema_name="south")]
    failures, entries = {}, []
    for tenant in both:
        tenant.save(verbosity=0)
    for tenant in both:
        with tenant_context(tenant):
            assert cache.get_or_set("name", tenant.schema_name) == tenant.schema_name
            assert not Entry.objects.exists()
            failures |= workout.run(workout.ALL)
            entries.append(Entry.objects.count())
    assert failures or entries[0] == entries[1] > 0
    return failures


def migrate_with_bank(workout):
    migrate()
    call_command("migrate", database="bank", run_syncdb=True, verbosity=0)
    return {}


def every_role(workout):
    from tests.support.setups.project.traced.every_role import exercise

    exercise()
    return {}


def frozen(workout):
    migrate()
    with freezegun.freeze_time("2021-03-04"):
        return workout.run(workout.ALL)


def moved_to_the_future(workout):
    migrate()
    with time_machine.travel("2045-03-04", tick=False):
        return workout.run(workout.ALL)


if __name__ == "__main__":
    django.setup()
    from tests.support.setups.project import workout

    print(json.dumps(globals()[sys.argv[1]](workout)))
