"""System checks for projects with django-tenants."""

from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, Error, register

from coordination.checks import TAG
from coordination.connections import tenants


@register(TAG)
def check_tenant_apps(**_: Any) -> list[CheckMessage]:
    """E130 and E131: Concord's tables belong in the public schema, and only there."""
    if not tenants.aliases():
        return []
    shared_name, shared, of_tenants = _app_lists()
    errors: list[CheckMessage] = [
        Error(
            f"{name} contains 'coordination'. Each tenant would get its own copy of Concord's "
            "tables, and no consumer or sweeper would read the messages written there.",
            hint=f"List it only in {shared_name}, and drop the concord_* tables from the schemas "
            "of tenants. Participants and tasks still run in the caller's tenant.",
            id="concord.E130",
        )
        for name, apps in of_tenants.items()
        if _has_concord(apps)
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
    """Return the name and value of the setting with shared apps, and the tenants' by name."""
    if not getattr(settings, "HAS_MULTI_TYPE_TENANTS", False):
        of_tenants = {"TENANT_APPS": getattr(settings, "TENANT_APPS", [])}
        return "SHARED_APPS", getattr(settings, "SHARED_APPS", []), of_tenants
    types = getattr(settings, "TENANT_TYPES", {})
    by_name = {f"TENANT_TYPES[{kind!r}]['APPS']": each["APPS"] for kind, each in types.items()}
    shared_name = f"TENANT_TYPES[{tenants.public_schema()!r}]['APPS']"
    return shared_name, by_name.pop(shared_name, []), by_name


def _has_concord(apps: list[str]) -> bool:
    return any(app.partition(".")[0] == "coordination" for app in apps)
