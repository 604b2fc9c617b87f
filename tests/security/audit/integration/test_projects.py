"""The audit log in other projects: tenants, SQLite, dumps and Django's flush."""

import pytest

SETUP = """
import django
django.setup()
from django.core.management import call_command
from django.test import override_settings
from coordination import lock
from coordination.security.audit.verification import verify
from coordination.models import AuditEntry
def force_release():
    token = lock("order", renew=False).acquire().token
    assert lock.force_release("order", actor="alice", reason="stuck") == [token]
"""
DUMP = """
with override_settings(SECRET_KEY=""):
    force_release()
assert not AuditEntry.objects.exists()

force_release()
before = verify()
assert (before.entries, before.problems) == (2, ())
call_command("dumpdata", "coordination", output="all.json", verbosity=0)
call_command("loaddata", "all.json", verbosity=0)
call_command("flush", interactive=False, verbosity=0)
assert verify().entries == 0
call_command("loaddata", "all.json", verbosity=0)
assert verify() == before
"""
IN_TESTS = """
from django.test.utils import setup_test_environment
setup_test_environment()
force_release()
assert not AuditEntry.objects.exists()
"""
IN_TENANT = """
from django_tenants.utils import get_tenant_model, schema_context
call_command("makemigrations", "shop", "tenants", verbosity=0)
call_command("migrate_schemas", shared=True, verbosity=0)
get_tenant_model()(schema_name="acme").save(verbosity=0)
with schema_context("acme"):
    force_release()
assert (AuditEntry.objects.count(), verify().problems) == (2, ())
"""


@pytest.mark.usefixtures("migrated")
def test_run_without_a_test_database_leaves_the_development_log_alone(project):
    project.python("-c", SETUP + IN_TESTS)


def test_tenants_share_one_log(project):
    project.use_tenants()

    project.python("-c", SETUP + IN_TENANT)


@pytest.mark.usefixtures("migrated")
def test_log_needs_a_key_and_survives_a_dump(project):
    done = project.python("-c", SETUP + DUMP)

    assert "needs SECRET_KEY" in done.stderr


def test_project_without_postgresql_logs_the_action_instead(project):
    project.settings["DATABASES"]["default"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "db",
    }

    done = project.python("-c", SETUP + "force_release()")

    assert "Not in the audit log: done: force_release_lock 'order' by 'alice'" in done.stderr
