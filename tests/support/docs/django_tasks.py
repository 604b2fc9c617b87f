"""Lets a guide import `django.tasks` on every supported version of Django."""

import sys
from importlib import import_module

from django.conf import settings
from django.test import override_settings

from coordination.django_tasks import framework


def use_backport_if_needed():
    """Do what the guide to Django's tasks tells the readers on Django 5.2."""
    if framework.task.__module__.startswith("django_tasks"):
        sys.modules["django.tasks"] = import_module("django_tasks")
        sys.modules["django.tasks.exceptions"] = import_module("django_tasks.exceptions")
        override_settings(INSTALLED_APPS=[*settings.INSTALLED_APPS, "django_tasks"]).enable()
