"""Concord's groups in a project whose tenants have their own users."""

import pytest

from tests.support.setups.launching import TIMEOUT_S

pytestmark = [pytest.mark.soak, pytest.mark.timeout(2 * TIMEOUT_S)]

SCRIPT = """
import django
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from django_tenants.utils import get_tenant_model, schema_context

call_command("makemigrations", "shop", "tenants", verbosity=0)
call_command("migrate_schemas", shared=True, verbosity=0)
get_tenant_model()(schema_name="acme").save(verbosity=0)
with schema_context("acme"):
    in_tenant = Group.objects.count()
print(Group.objects.count(), in_tenant)
"""


def test_groups_exist_only_in_the_public_schema(project):
    project.use_tenants()
    for setting in ("SHARED_APPS", "INSTALLED_APPS"):
        project.settings[setting].append("django.contrib.auth")
    project.settings["TENANT_APPS"] += ["django.contrib.contenttypes", "django.contrib.auth"]

    assert project.python("-c", SCRIPT).stdout.split() == ["4", "0"]
