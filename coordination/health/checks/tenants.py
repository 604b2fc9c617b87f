"""System checks for django-tenants: Concord's tables must be in the public schema only."""

from typing import Any

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, register

from coordination.connections.django_db import tenants
from coordination.health.checks.registration import TAG


@register(TAG)
def check_tenant_apps(**_: Any) -> list[CheckMessage]:
    """Check that Concord's tables are in the public schema and nowhere else (E130, E131)."""
    if not tenants.aliases():
        return []
    shared_name, shared, tenant_apps = _app_lists()
    errors: list[CheckMessage] = [
        Error(
            f"{name} contains 'coordination'. Each tenant would get its own copy of Concord's "
            "tables, and no consumer or sweeper would read the messages written there.",
            hint=f"List it only in {shared_name}, and drop the concord_* tables from the schemas "
            "of tenants. Participants and tasks still run in the caller's tenant.",
            id="concord.E130",
        )
        for name, app_names in tenant_apps.items()
        if _has_concord(app_names)
    ]
    if not _has_concord(shared):
        errors.append(
            Error(
                f"{shared_name} does not contain 'coordination', so migrate_schemas does not "
                "create Concord's tables in the public schema.",
                hint=f"Add 'coordination' to {shared_name} and run migrate_schemas --shared.",
                id="concord.E131",
            )
        )
    return errors


def _app_lists() -> tuple[str, list[str], dict[str, list[str]]]:
    """Return django-tenants' app lists as `(shared_name, shared_apps, tenant_apps)`.

    `shared_name` names the setting that lists the shared apps. `tenant_apps` maps the name of each
    setting that lists tenant apps to its value.
    """
    if not getattr(django_settings, "HAS_MULTI_TYPE_TENANTS", False):
        tenant_apps = {"TENANT_APPS": getattr(django_settings, "TENANT_APPS", [])}
        return "SHARED_APPS", getattr(django_settings, "SHARED_APPS", []), tenant_apps
    types = getattr(django_settings, "TENANT_TYPES", {})
    by_name = {f"TENANT_TYPES[{kind!r}]['APPS']": each["APPS"] for kind, each in types.items()}
    shared_name = f"TENANT_TYPES[{tenants.public_schema()!r}]['APPS']"
    return shared_name, by_name.pop(shared_name, []), by_name


def _has_concord(app_names: list[str]) -> bool:
    return any(app.partition(".")[0] == "coordination" for app in app_names)
