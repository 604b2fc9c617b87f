"""The groups that `migrate` creates, and the pages that they open."""

import pytest
from django.apps.registry import Apps
from django.contrib.auth.backends import BaseBackend
from django.contrib.auth.models import Group, Permission, User
from django.core.management.sql import emit_post_migrate_signal

from coordination.security.audit.groups import GROUPS, create_permissions_and_groups
from coordination.security.audit.permissions import PERMISSIONS
from dashboard.feed.session_checks import SessionChecker
from tests.support.dashboard.users import session_of, signed_in

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a"])
PAGES = ("/locks/", "/metrics", "/admin/coordination/lockrecord/")
AUDIT_PAGES = ("/interventions/", "/interventions/?format=csv", "/admin/coordination/auditentry/")


class DirectoryBackend(BaseBackend):
    def has_perm(self, user_obj, perm, obj=None):
        return perm in {"coordination.view_transactionrecord", "coordination.flush_cache"}


@pytest.fixture(autouse=True)
def _before_the_upgrade(db):
    Group.objects.all().delete()
    Permission.objects.filter(codename__in=[each.codename for each in PERMISSIONS]).delete()
    yield
    migrate()


def migrate():
    emit_post_migrate_signal(0, False, "default")


def groups():
    return {
        group.name: {each.codename for each in group.permissions.all()}
        for group in Group.objects.all()
    }


def test_migrate_creates_each_permission_once_and_the_groups():
    migrate()
    migrate()

    assert groups() == {name: set(codenames) for name, codenames in GROUPS.items()}
    for each in PERMISSIONS:
        assert Permission.objects.get(codename=each.codename).content_type.model == each.model


def test_a_setting_leaves_the_projects_groups_alone(settings):
    settings.COORDINATION = settings.COORDINATION | {"CREATE_GROUPS": False}
    Group.objects.create(name="concord_operator")

    migrate()

    assert groups() == {"concord_operator": set()}
    assert Permission.objects.filter(codename="view_dashboard").exists()


def test_permissions_are_created_in_bulk(django_assert_max_num_queries):
    migrate()
    Permission.objects.all().delete()

    with django_assert_max_num_queries(len(PERMISSIONS) - 1):
        create_permissions_and_groups()

    assert Permission.objects.count() == len(PERMISSIONS)


def test_migrate_keeps_an_administrators_edits_and_a_projects_own_group():
    Group.objects.create(name="concord_resolver")
    migrate()
    Group.objects.get(name="concord_operator").permissions.clear()
    Group.objects.filter(name="concord_auditor").delete()
    Group.objects.filter(name="concord_viewer").update(name="support")

    migrate()

    assert groups() == {
        "concord_resolver": set(),
        "concord_operator": set(),
        "support": {"view_dashboard"},
    }


def test_nothing_is_created_without_auth_or_in_a_database_without_its_tables():
    create_permissions_and_groups(apps=Apps([]))
    create_permissions_and_groups(using="bank_a")

    assert groups() == {}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("group", ["concord_viewer", "concord_auditor"])
def test_group_opens_the_pages_and_only_auditors_open_the_audit_log(group):
    migrate()
    user = User.objects.create(username="ada", is_staff=True)
    user.groups.add(Group.objects.get(name=group))
    client, is_auditor = signed_in(user), group == "concord_auditor"

    assert {client.get(page).status_code for page in PAGES} == {200}
    assert SessionChecker().unauthorized([session_of(user)]) == {}
    assert {client.get(page).status_code for page in AUDIT_PAGES} == {200 if is_auditor else 403}
    assert ('href="/interventions/"' in client.get("/").text) == is_auditor


def test_permissions_work_when_another_backend_grants_them(settings):
    settings.AUTHENTICATION_BACKENDS = [
        *settings.AUTHENTICATION_BACKENDS,
        f"{__name__}.DirectoryBackend",
    ]
    client = signed_in(User.objects.create(username="ada", is_staff=True))

    assert [client.get(page).status_code for page in PAGES] == [200, 200, 403]
    assert client.get("/interventions/").status_code == 200
    assert client.post("/cache-flushed/rates").status_code == 303
    assert client.post("/queue-paused/redis/mail").status_code == 403


@pytest.mark.parametrize("is_restricted", [False, True])
def test_new_permission_goes_only_to_a_group_that_was_not_restricted(is_restricted):
    migrate()
    Permission.objects.filter(codename="cancel_task").delete()
    if is_restricted:
        Permission.objects.get(codename="purge_queue").group_set.clear()

    migrate()

    holders = [name for name, codenames in groups().items() if "cancel_task" in codenames]
    assert holders == ([] if is_restricted else ["concord_operator"])
