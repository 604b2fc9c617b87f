"""The audit log in other projects: upgrades, SQLite, dumps and Django's flush."""

from datetime import timedelta

import pytest
from django.utils import timezone

from coordination.audit.verification import verify
from coordination.models import Intervention
from tests.support.audit_log import WHO, outcomes, pausing
from tests.support.observing.observer_steps import observer_of
from tests.support.setups.fixtures import migrated, project

__all__ = ["migrated", "project"]

SETUP = """
import django
django.setup()
from django.core.management import call_command
from django.test import override_settings
from coordination import lock
from coordination.audit.verification import verify
from coordination.models import AuditEntry, Intervention, Violation
def force_release():
    token = lock("order", renew=False).acquire().token
    assert lock.force_release("order", actor="alice", reason="stuck") == [token]
"""
UPGRADE = """
call_command("migrate", "coordination", "0031", verbosity=0)
force_release()
old = {"at": "2026-01-01T10:00:00.123456Z", "actor": "bob", "reason": "an old reason"}
Intervention.objects.create(
    event_id=1, object="lock", action="force_release", name="redis lock order", **old)
Intervention.objects.create(event_id=2, object="queue", action="move", name="redis a.dlq", **old)
Intervention.objects.create(event_id=3, object="queue", action="redrive", name="redis a", **old)
Intervention.objects.create(event_id=4, object="counter", action="reset", name="redis {a b}", **old)
Violation.objects.create(id=5, acknowledged_at="2026-01-02T10:00Z", acknowledged_by="carol")
with override_settings(SECRET_KEY=""):
    call_command("migrate", "coordination", verbosity=0)
    force_release()
assert not AuditEntry.objects.exists()

call_command("migrate", "coordination", "0031", verbosity=0)
call_command("migrate", "coordination", verbosity=0)
entries = AuditEntry.objects.order_by("number")
imported = [(each.status, each.action, each.name, each.actor, each.before) for each in entries]
assert imported == [
    ("imported", "force_release_lock", "order", "bob", {"store": "redis", "kind": "lock"}),
    ("imported", "redrive_queue", "a", "bob", {"store": "redis"}),
    ("imported", "reset_counter", "a b", "bob", {"store": "redis"}),
    ("imported", "acknowledge_violation", "5", "carol", {}),
], imported
assert Intervention.objects.count() == 4

force_release()
before = verify()
assert (before.entries, before.problems) == (6, ())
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


@pytest.mark.slow
@pytest.mark.usefixtures("migrated")
def test_run_without_a_test_database_leaves_the_development_log_alone(project):
    project.python("-c", SETUP + IN_TESTS)


@pytest.mark.slow
def test_tenants_share_one_log(project):
    project.use_tenants()

    project.python("-c", SETUP + IN_TENANT)


@pytest.mark.slow
def test_upgrade_imports_old_rows_and_the_log_survives_a_dump(project):
    done = project.python("-c", SETUP + UPGRADE)

    assert "Run manage.py migrate" in done.stderr
    assert "needs SECRET_KEY" in done.stderr


@pytest.mark.slow
def test_project_without_postgresql_logs_the_action_instead(project):
    project.settings["DATABASES"]["default"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "db",
    }

    done = project.python("-c", SETUP + "force_release()")

    assert "Not in the audit log: done: force_release_lock 'order' by 'alice'" in done.stderr


def test_observer_imports_only_actions_from_before_the_log(transactional_db):
    earlier = timezone.now() - timedelta(seconds=5)
    with pausing():
        pass
    row = {"object": "queue", "action": "pause", "name": "redis mail", **WHO}
    Intervention.objects.create(event_id=1, at=earlier, **row | {"actor": "bob"})
    # The event of the action above, from a store whose clock is behind and one whose clock is not.
    Intervention.objects.create(event_id=2, at=earlier, **row)
    Intervention.objects.create(event_id=3, at=timezone.now() + timedelta(1), **row)

    for _ in range(2):
        observer_of().maintain()

    assert [(each.status, each.actor) for each in outcomes()] == [
        ("done", "alice"),
        ("imported", "bob"),
    ]
    assert verify().problems == ()
