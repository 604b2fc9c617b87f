"""The periodic check of the sessions of open sockets."""

import pytest
from django.contrib.auth.backends import BaseBackend, ModelBackend
from django.contrib.auth.models import Group, Permission, User
from django.core.exceptions import PermissionDenied

from dashboard.feed.session_checks import AuthCloseCode, unauthorized_sessions
from dashboard.web.permissions import filter_viewers
from tests.support.dashboard.users import session_of

pytestmark = pytest.mark.django_db
MODEL_BACKEND = "django.contrib.auth.backends.ModelBackend"


class VetoBackend(BaseBackend):
    def has_perm(self, user_obj, perm, obj=None):
        raise PermissionDenied


class GrantAllBackend(BaseBackend):
    def has_perm(self, user_obj, perm, obj=None):
        return True


class NoGroupsBackend(ModelBackend):
    def get_group_permissions(self, user_obj, obj=None):
        return set()


def group_members(count):
    group = Group.objects.create(name="session-checks")
    group.permissions.add(Permission.objects.get(codename="view_transactionrecord"))
    members = [User.objects.create(username=f"member-{number}") for number in range(count)]
    group.user_set.set(members)
    return members


def test_the_number_of_queries_does_not_grow_with_the_users(django_assert_num_queries):
    members = group_members(5)
    keys = [session_of(each) for each in members]
    with django_assert_num_queries(3):
        assert unauthorized_sessions(keys) == {}

    members[0].groups.clear()
    assert unauthorized_sessions(keys) == {keys[0]: AuthCloseCode.FORBIDDEN}


@pytest.mark.parametrize(
    ("backends", "expected"),
    [
        ([MODEL_BACKEND], ["member-0"]),
        ([f"{__name__}.VetoBackend", MODEL_BACKEND], []),
        ([f"{__name__}.NoGroupsBackend"], []),
        ([MODEL_BACKEND, f"{__name__}.GrantAllBackend"], ["member-0", "outsider"]),
    ],
)
def test_custom_backends_still_decide(settings, backends, expected):
    settings.AUTHENTICATION_BACKENDS = backends
    member, inactive = group_members(2)
    inactive.is_active = False
    users = [member, inactive, User.objects.create(username="outsider")]
    assert [each.username for each in filter_viewers(users)] == expected
