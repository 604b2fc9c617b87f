"""Only the permissions that something checks exist."""

from django.apps import apps
from django.contrib import admin

from coordination.security.audit.permissions import PERMISSIONS


def test_no_model_has_permissions_of_its_own():
    options = [model._meta for model in apps.get_app_config("coordination").get_models()]

    assert [it.model_name for it in options if it.default_permissions or it.permissions] == []


def test_each_permission_of_an_admin_page_has_that_page():
    registered = {model._meta.model_name for model in admin.site._registry}

    assert {it.model for it in PERMISSIONS if it.is_of_admin_page} <= registered
