"""Settings for Django's `runtests.py`, in which `atomic()` spans both of its databases."""

import json
import os

import __main__ as runtests

# The script replaces INSTALLED_APPS with this list and the apps of the chosen tests.
runtests.ALWAYS_INSTALLED_APPS.append("coordination")

DATABASES = json.loads(os.environ["SUITE_DATABASES"])
COORDINATION = {"NODE": "django-suite", "ATOMIC_DATABASES": list(DATABASES)}
TEST_RUNNER = "tests.support.django_suite.runner.ReportingRunner"

# Django's tests expect these values of its own `test_sqlite.py`.
SECRET_KEY = "only-for-tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
