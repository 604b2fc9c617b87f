"""A user with a UUID key and a non-text USERNAME_FIELD acts on the dashboard and in the admin.

Arguments: the settings as JSON, and the class of that field. Prints the recorded actors as JSON.
"""

import json
import sys
import uuid
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command

ROOT = Path(__file__).resolve().parents[3]
CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")
REASON = "the stock was counted by hand"
MODELS = """
import uuid
from django.contrib.auth.models import AbstractBaseUser
from django.db import models

class Person(AbstractBaseUser):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    number = models.{field}(unique=True)
    USERNAME_FIELD = "number"
    is_staff = True
    has_perm = has_module_perms = lambda self, *_: True
"""
urlpatterns = []


def configure(field):
    Path("people").mkdir()
    Path("people/models.py").write_text(MODELS.format(field=field))
    processors = ["django.template.context_processors.request"]
    processors += [f"django.contrib.{it}.context_processors.{it}" for it in ("auth", "messages")]
    settings.configure(
        SECRET_KEY="only-for-tests",
        ALLOWED_HOSTS=["testserver"],
        AUTH_USER_MODEL="people.Person",
        INSTALLED_APPS=[
            *(f"django.contrib.{name}" for name in CONTRIB),
            "people",
            "coordination",
            "dashboard",
        ],
        MIGRATION_MODULES={"admin": None, "auth": None, "contenttypes": None},
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.messages.middleware.MessageMiddleware",
        ],
        ROOT_URLCONF=__name__,
        STATIC_URL="/static/",
        STATICFILES_DIRS=[ROOT / "static"],
        TEMPLATES=[
            {
                "BACKEND": "django.template.backends.django.DjangoTemplates",
                "DIRS": [ROOT / "templates"],
                "APP_DIRS": True,
                "OPTIONS": {"context_processors": processors},
            }
        ],
        **json.loads(sys.argv[1]),
    )
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)


def main(field):
    configure(field)
    from django.contrib import admin
    from django.contrib.auth import get_user_model
    from django.test import Client
    from django.urls import include, path

    from coordination import counter, lock, queue
    from coordination.models import CounterRecord
    from dashboard.feed.session_checks import SessionChecker

    urlpatterns.extend([path("admin/", admin.site.urls), path("", include("dashboard.urls"))])
    client = Client()
    number = 0 if field == "IntegerField" else uuid.UUID(int=7)
    client.force_login(get_user_model().objects.create(number=number))
    counter("stock").add(5)
    queue("mail").publish(1)
    lock("report", ttl=600).acquire()
    call_command("concord", "observe", "--once")

    pages = ["/", "/locks/", "/locks/database/lock/report", "/counters/database/stock"]
    pages += ["/queues/", "/queues/database/mail", "/transactions/"]
    pages += [f"/admin/coordination/{it}record/" for it in ("lock", "counter", "queue")]
    statuses = {page: client.get(page).status_code for page in pages}
    assert set(statuses.values()) == {200}, statuses
    assert f'aria-hidden="true">{str(number)[:2]}</span>' in client.get("/").text
    assert SessionChecker().unauthorized([client.session.session_key]) == {}

    client.post("/counter-adjusted/database/stock", {"amount": 1, "reason": REASON})
    key = CounterRecord.objects.get().pk
    action = {"action": "adjust", "_selected_action": key, "confirmed": "1", f"shown:{key}": "6,op"}
    client.post("/admin/coordination/counterrecord/", action | {"amount": 1, "reason": REASON})
    print(json.dumps([change.actor for change in counter("stock").history(2)]))


if __name__ == "__main__":
    main(sys.argv[2])
