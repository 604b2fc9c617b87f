"""The periodic check of the sessions of open sockets."""

import pytest
from django.contrib.auth.backends import BaseBackend, ModelBackend
from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.models import Session
from django.core.exceptions import PermissionDenied
from django.utils import timezone

from dashboard.feed.session_checks import AuthCloseCode, SessionChecker
from dashboard.web.permissions import can_view, with_view_permission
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


REVOCATIONS = {
    "permission": lambda user, session: user.groups.clear(),
    "logout": lambda user, session: session.delete(),
    "expiry": lambda user, session: session.update(expire_date=timezone.now()),
    "emptied": lambda user, session: session.update(session_data=Session.objects.encode({})),
    "password": lambda user, session: User.objects.filter(pk=user.pk).update(password="!"),
    "inactive": lambda user, session: User.objects.filter(pk=user.pk).update(is_active=False),
}


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("how", REVOCATIONS)
def test_one_query_checks_all_users_and_notices_a_revocation(django_assert_num_queries, how):
    members, checker = group_members(3), SessionChecker()
    keys = [session_of(each) for each in members]
    checker.unauthorized(keys)
    with django_assert_num_queries(1):
        assert checker.unauthorized(keys) == {}

    REVOCATIONS[how](members[0], Session.objects.filter(pk=keys[0]))
    code = AuthCloseCode.FORBIDDEN if how == "permission" else AuthCloseCode.SIGNED_OUT
    assert checker.unauthorized(keys) == {keys[0]: code}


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
    User.objects.filter(pk=group_members(2)[1].pk).update(is_active=False)
    User.objects.create(username="outsider")
    users = with_view_permission(User.objects.order_by("username"))
    assert [each.username for each in users if can_view(each)] == expected
