"""A site whose user model has the bases in `sys.argv[1]`. It runs in the current folder."""

import getpass
import io
import re
import sys
from pathlib import Path

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.management import call_command

BASES = sys.argv[1]
Path("people").mkdir()
Path("people/__init__.py").touch()
Path("people/models.py").write_text(f"""
from django.contrib.auth.models import AbstractUser
from coordination.models import FencedModel, VersionedModel

class User({BASES}):
    pass
""")
sys.path.insert(0, "")
CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages")
settings.configure(
    SECRET_KEY="test",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    AUTH_USER_MODEL="people.User",
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
    INSTALLED_APPS=[*(f"django.contrib.{app}" for app in CONTRIB), "coordination", "people"],
    MIGRATION_MODULES={"coordination": None},
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
        "django.contrib.messages.middleware.MessageMiddleware",
    ],
    TEMPLATES=[
        {
            "BACKEND": "django.template.backends.django.DjangoTemplates",
            "APP_DIRS": True,
            "OPTIONS": {
                "context_processors": [
                    "django.template.context_processors.request",
                    "django.contrib.auth.context_processors.auth",
                    "django.contrib.messages.context_processors.messages",
                ]
            },
        }
    ],
    STATIC_URL="/static/",
)
django.setup()

from django.contrib import admin  # noqa: E402
from django.contrib.auth import get_user_model  # noqa: E402
from django.contrib.auth.admin import UserAdmin  # noqa: E402
from django.test import AsyncClient, Client  # noqa: E402
from django.urls import path  # noqa: E402

from coordination.fencing import FencedAdmin  # noqa: E402
from coordination.versions import VersionedAdmin  # noqa: E402

User = get_user_model()
MIXINS = {"FencedModel": FencedAdmin, "VersionedModel": VersionedAdmin}
mixins = [mixin for base, mixin in MIXINS.items() if base in BASES]
admin.site.register(User, type("PeopleAdmin", (*mixins, UserAdmin), {}))
urlpatterns = [path("admin/", admin.site.urls)]


def run(*arguments, **options):
    call_command(*arguments, stdout=io.StringIO(), **options)


def submitted(page):
    """Return what a browser posts if the user changes nothing."""
    inputs = re.findall(r'<input type="(?:text|hidden)" name="([^"]+)" value="([^"]*)"', page.text)
    return dict(inputs)


def passwords(password):
    return dict.fromkeys(["password1", "password2"], password) | {"usable_password": "true"}


run("check")
run("makemigrations", "people")
assert "auth.models.UserManager()" in Path("people/migrations/0001_initial.py").read_text()
run("makemigrations", "people", check=True)
run("migrate")

run("createsuperuser", username="root", email="root@example.com", interactive=False)
getpass.getpass = lambda prompt="": "first"
run("changepassword", "root")
root = Client()
assert root.post("/admin/login/", {"username": "root", "password": "first"}).status_code == 302
changed = {"old_password": "first", "new_password1": "second", "new_password2": "second"}
assert root.post("/admin/password_change/", changed).status_code == 302

assert root.post("/admin/people/user/add/", {"username": "ada"} | passwords("a")).status_code == 302
url = f"/admin/people/user/{User.objects.get(username='ada').pk}"
assert root.post(f"{url}/password/", passwords("b")).status_code == 302
assert async_to_sync(AsyncClient().alogin)(username="ada", password="b")

page = submitted(root.get(f"{url}/change/"))
assert Client().login(username="ada", password="b")
logged_in_at = User.objects.get(username="ada").last_login
assert root.post(f"{url}/change/", page | {"first_name": "Ada"}).status_code == 302
ada = User.objects.get(username="ada")
assert (ada.first_name, ada.last_login) == ("Ada", logged_in_at)
assert b"Nothing was saved" in root.post(f"{url}/change/", page | {"first_name": "Eve"}).content

assert root.post(f"{url}/delete/", {"post": "yes"}).status_code == 302
assert async_to_sync(User.objects.acreate_user)("bob").pk
assert User.objects.count() == 2
