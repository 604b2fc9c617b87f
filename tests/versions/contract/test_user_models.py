"""Fenced and versioned user models, which Django's own code saves without a retry or a token."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.hashers import make_password
from django.contrib.auth.models import update_last_login
from django.db import connections, transaction
from django.db.models import QuerySet

from coordination import ConflictError, InvalidArgument
from coordination.models import FencedModel
from tests.support.guarded.other_bases import USERS

HASHERS = [f"django.contrib.auth.hashers.{name}PasswordHasher" for name in ("MD5", "PBKDF2")]


@pytest.fixture(params=USERS, ids=lambda model: model.__name__)
def users(request, using, settings):
    """The manager of a user model with one user, whose hash is outdated."""
    settings.PASSWORD_HASHERS = HASHERS
    with connections[using].schema_editor() as editor:
        editor.create_model(request.param)
    manager = request.param.objects.db_manager(using)
    manager.create(name="ada", password=make_password("secret", salt="short"))
    yield manager
    with connections[using].schema_editor() as editor:
        editor.delete_model(request.param)


def save(user, **options):
    user.save(**options, **({"token": 1} if isinstance(user, FencedModel) else {}))


def rename(user):
    user.name = "renamed"
    save(user)


def check_async(user, password):
    return async_to_sync(user.acheck_password)(password)


CHECKS = pytest.mark.parametrize("check", [lambda u, p: u.check_password(p), check_async])


def test_login_conflicts_with_nothing_and_is_not_undone(users):
    editor, first, second = users.get(), users.get(), users.get()

    update_last_login(None, first)
    update_last_login(None, second)
    rename(editor)

    assert users.values_list("name", "last_login").get() == ("renamed", second.last_login)


def test_login_does_not_make_a_stale_instance_current(users):
    stale = users.get()
    rename(users.get())

    update_last_login(None, stale)

    for options in ({}, {"update_fields": ["last_login", "name"]}):
        with pytest.raises(ConflictError):
            save(stale, **options)
    assert users.values_list("name", "last_login").get() == ("renamed", stale.last_login)


def test_changed_last_login_is_saved_also_after_a_rollback(users):
    update_last_login(None, users.get())
    user = users.get()
    user.last_login = None
    with transaction.atomic(using=users.db):
        save(user)
        transaction.set_rollback(True, using=users.db)

    save(user)

    assert users.get().last_login is None


@CHECKS
def test_concurrent_upgrades_agree_on_the_hash(users, check):
    first, second = users.get(), users.get()

    assert check(first, "secret")
    assert check(second, "secret")

    assert "short" not in first.password
    assert first.password == second.password == users.get().password
    rename(first)


@CHECKS
@pytest.mark.parametrize("is_raw", [False, True])
def test_upgrade_does_not_undo_a_new_password(users, check, is_raw):
    stale, current = users.get(), users.get()
    current.set_password("new")
    if is_raw:
        QuerySet(users.model, using=users.db).update(password=current.password)
    else:
        current.save()

    with transaction.atomic(using=users.db):
        assert check(stale, "secret")
        assert not check(stale, "wrong")
        assert users.get().password == current.password

    assert stale.get_session_auth_hash() != current.get_session_auth_hash()


def test_other_saves_of_the_password_still_conflict(users):
    stale, current = users.get(), users.get()
    current.set_password("new")
    current.save()
    stale.password = make_password("other")

    with pytest.raises(ConflictError):
        save(stale, update_fields=["password"])


@pytest.mark.parametrize("users", [m for m in USERS if issubclass(m, FencedModel)], indirect=True)
def test_other_fields_of_a_fenced_user_need_a_token(users):
    user = users.get()
    user.set_password("new")
    user.name = "renamed"

    for options in ({}, {"update_fields": ["password", "name"]}):
        with pytest.raises(InvalidArgument, match="needs a token"):
            user.save(**options)
    with pytest.raises(InvalidArgument, match="needs a token"):
        users.update(name="renamed")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "bases",
    [
        "FencedModel, VersionedModel, AbstractUser",
        *(
            bases
            for guard in ("VersionedModel", "FencedModel")
            for bases in (f"{guard}, AbstractUser", f"AbstractUser, {guard}")
        ),
    ],
)
def test_commands_logins_and_the_admin_work(bases, tmp_path):
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    environment.pop("DJANGO_SETTINGS_MODULE", None)
    command = [sys.executable, "-m", "tests.support.guarded.user_project", bases]

    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stderr
