"""`migrate` converts old data once and whole, also after a kill, and changes nobody's rights."""

import json

import pytest

from coordination.security.audit.groups import GROUPS
from coordination.security.audit.permissions import PERMISSIONS
from tests.support.formats.old_site import (
    START,
    Release,
    has_format_10,
    manage,
    sql,
)

OLD_ROWS = f"{START}from tests.support.formats import old_rows\n"
KILLS = ('DELETE FROM "concord_inbox"', "DROP TABLE", 'INSERT INTO "django_migrations"')
ENTRIES = "SELECT status, action, name, actor, before FROM concord_audit_entry ORDER BY number"
VERIFY = (
    "from coordination.security.audit.verification import verify; assert verify().problems == ()"
)


def has_old_rows(project):
    (counts,) = sql(
        project,
        "SELECT (SELECT count(*) FROM concord_inbox), (SELECT count(*) FROM concord_intervention)",
    )
    return counts == (3, 4) and not has_format_10(project)


def test_conversion_that_is_killed_changes_nothing_and_can_be_repeated(old_project):
    kills = "".join(f"old_rows.migrate_and_die_after({each!r})\n" for each in KILLS)
    old_project.python("-c", f"{OLD_ROWS}old_rows.write()\n{kills}")
    assert has_old_rows(old_project)

    printed = old_project.python("-m", "django", "migrate").stderr

    def rows(text):
        return sorted(sql(old_project, text))

    assert has_format_10(old_project)
    assert rows("SELECT published_us FROM concord_inbox") == [(0,), (1,)]
    marks = "SELECT name, declaration::jsonb #> '{is_set,max_attempts}' FROM concord_queue"
    assert rows(marks) == [("mail", True), ("tasks.default", False)]
    assert printed.count("keeps ") == printed.count("'mail' in 'default' keeps max_attempts=7") == 1
    cursors = [("begun", "2"), ("new", None), ("whole", "none")]
    assert rows("SELECT op, cursor FROM concord_queue_sweep") == cursors
    schedules = (
        "SELECT name, next_run_us = 5, retired_us, project ~ '^setup ' FROM concord_schedule"
    )
    assert rows(schedules) == [
        ("coordination.confirmed", True, None, True),
        ("coordination.paused", False, None, True),
        ("elsewhere.retired", True, 11, None),
    ]
    assert rows("SELECT id, call FROM concord_task") == [
        ("keyed", {"unique": "abc"}),
        ("keyless", {}),
    ]
    assert rows("SELECT params FROM concord_incident") == [({"count": 5, "attempts": 20},)]
    brokers = "SELECT node ~ '^setup@.', server_id, loss_us FROM concord_celery_broker"
    assert rows(brokers) == [(True, "none", 7)]
    assert sql(old_project, ENTRIES) == [
        ("imported", "force_release_lock", "order", "bob", {"store": "redis", "kind": "lock"}),
        ("imported", "redrive_queue", "a", "bob", {"store": "redis"}),
        ("imported", "reset_counter", "a b", "bob", {"store": "redis"}),
        ("imported", "acknowledge_violation", "5", "carol", {}),
    ]
    gone = "SELECT to_regclass('concord_intervention'), to_regclass('concord_task_hold')"
    assert rows(gone) == [(None, None)]
    old_project.python("-c", START + VERIFY)


def test_conversion_fails_whole_on_what_it_cannot_convert(old_project):
    old_project.python("-c", f"{OLD_ROWS}old_rows.write()")
    old_project.settings["SECRET_KEY"] = ""
    without_key = manage(old_project, "migrate", "--skip-checks")
    sql(old_project, "UPDATE concord_queue SET declaration = 'garbage' WHERE name = 'mail'")
    unreadable = manage(old_project, "migrate", "--skip-checks")

    assert "needs SECRET_KEY" in without_key.stderr
    assert "options of queue 'mail'" in unreadable.stderr
    assert has_old_rows(old_project)


ACT_IN_FIRST_RELEASE = """
from django.core.management import call_command
from coordination import counter, lock, queue, semaphore
call_command("migrate", verbosity=0)
for reason, count in (("projected already", 1), ("not yet projected", 2)):
    for using in ("database", "redis"):
        who = {"actor": using, "reason": reason}
        permits = [semaphore("s", permits=2, using=using) for _ in range(count)]
        for permit in permits:
            permit.acquire()
        lock.force_release("s", kind="semaphore", using=using, **who)
        counter("stock", using=using).adjust(1, **who)
        counter("stock", using=using).add(1)
        queue("mail", using=using, max_attempts=7).pause(**who)
        queue("mail", using=using).resume(**who)
    if reason == "projected already":
        call_command("concord", "observe", "--once")
"""


def test_actions_of_the_first_release_reach_the_audit_log_once(bare_project):
    Release(bare_project, "0.1.0").run(ACT_IN_FIRST_RELEASE)
    bare_project.settings["DATABASES"]["new"] = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "new",
    }
    bare_project.settings["COORDINATION"]["STORES"]["new"] = {"BACKEND": "database", "USING": "new"}

    printed = bare_project.python("-m", "django", "migrate").stderr

    entries = sql(bare_project, "SELECT action, name, actor, reason FROM concord_audit_entry")
    actions = [
        ("force_release_lock", "s"),
        ("adjust_counter", "stock"),
        ("pause_queue", "mail"),
        ("resume_queue", "mail"),
    ]
    assert sorted(entries) == sorted(
        (*action, actor, reason)
        for action in actions
        for actor in ("database", "redis")
        for reason in ("projected already", "not yet projected")
    )
    assert printed.count("keeps max_attempts=7") == 2


GRANT_EACH = """
from django.contrib.auth.models import Group, Permission, User
from django.core.management import call_command
call_command("migrate", verbosity=0)
for permission in Permission.objects.filter(content_type__app_label="coordination"):
    Group.objects.create(name=permission.codename).permissions.add(permission)
    User.objects.create(username=f"user {permission.codename}").user_permissions.add(permission)
for group in Group.objects.all():
    User.objects.create(username=f"group {group.name}").groups.add(group)
kind = permission.content_type
Permission.objects.create(content_type=kind, codename="of_the_site", name="The site's own")
"""
LIST_RIGHTS = """
import json, pathlib, types
from django.contrib import admin
from django.contrib.auth.models import User
from importlib import import_module, util

package = "security.audit" if util.find_spec("coordination.base") else "audit"
permissions = import_module(f"coordination.{package}.permissions")
may_view = getattr(permissions, "may_view", lambda user, permission: permission.is_held_by(user))
pages = [it for it in admin.site._registry.values() if it.opts.app_label == "coordination"]
rights = {}
for user in User.objects.all():
    request = types.SimpleNamespace(user=user)
    rights[user.username] = sorted([
        *(it for it in permissions.ACTION_PERMISSIONS if permissions.has_permission(user, it)),
        *(str(it) for it in (permissions.VIEW_DASHBOARD, permissions.VIEW_AUDIT_LOG)
            if may_view(user, it)),
        *(it.opts.model_name for it in pages if it.has_view_permission(request)),
    ])
pathlib.Path("rights.json").write_text(json.dumps(rights))
"""


def test_every_user_and_group_has_the_same_rights_after_the_upgrade(bare_project):
    contrib = [f"django.contrib.{app}" for app in ("auth", "contenttypes", "admin")]
    bare_project.settings["INSTALLED_APPS"] += contrib
    bare_project.settings["TASKS"] = {
        "default": {"BACKEND": "coordination.django_tasks.QueueBackend"}
    }
    bare_project.settings["SILENCED_SYSTEM_CHECKS"] = [f"admin.E4{it:02}" for it in range(12)]
    report = bare_project.folder / "rights.json"
    Release(bare_project, "0.9.0").run(GRANT_EACH + LIST_RIGHTS)
    before = json.loads(report.read_text())

    kill = "old_rows.migrate_and_die_after('DELETE FROM \"auth_permission\"')\n"
    migrate = "old_rows.call_command('migrate', verbosity=0)\n"
    bare_project.python("-c", OLD_ROWS + kill + migrate + LIST_RIGHTS)

    assert json.loads(report.read_text()) == before
    assert before["group change_queuerecord"] != before["group delete_queuerecord"] != []
    assert all(before[f"group {name}"] for name in GROUPS)
    own = """SELECT codename, name FROM auth_permission JOIN django_content_type t
        ON t.id = content_type_id WHERE app_label = 'coordination'"""
    expected = {each.codename: each.label for each in PERMISSIONS}
    assert dict(sql(bare_project, own)) == expected | {"of_the_site": "The site's own"}


IN_TENANT = """
from django.contrib.auth.models import Permission
from django.contrib.contenttypes.models import ContentType
from django.core.management import call_command
from django_tenants.utils import get_tenant_model, schema_context
call_command("makemigrations", "shop", "tenants", verbosity=0)
call_command("migrate_schemas", shared=True, verbosity=0)
get_tenant_model()(schema_name="acme").save(verbosity=0)
old = Permission.objects.filter(codename="change_lockrecord")
with schema_context("acme"):
    kind, _ = ContentType.objects.get_or_create(app_label="coordination", model="lockrecord")
    Permission.objects.create(content_type=kind, codename="change_lockrecord")
call_command("migrate_schemas", tenant=True, verbosity=0)
with schema_context("acme"):
    assert not old.exists()
"""


@pytest.mark.usefixtures("migrated")
def test_tenant_loses_its_copies_of_the_old_permissions(project):
    project.use_tenants()
    for apps in ("INSTALLED_APPS", "SHARED_APPS", "TENANT_APPS"):
        project.settings[apps].append("django.contrib.auth")
    project.settings["TENANT_APPS"].append("django.contrib.contenttypes")

    project.python("-c", START + IN_TENANT)
