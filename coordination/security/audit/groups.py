"""Creates Concord's named permissions and its groups after `migrate`.

The permissions are not in a model's `Meta`, because the groups must be created exactly once, and
the creation of `view_dashboard` marks that moment. A later `migrate` therefore does not undo an
administrator's edit, renaming or deletion of a group. A permission that an upgrade adds goes only
to a group that still has all its other predefined permissions.
"""

from __future__ import annotations

from typing import Any, Final

from django.apps import apps as global_apps
from django.db import DEFAULT_DB_ALIAS, router

from coordination import conf
from coordination.connections.django_db import tenants
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.security.audit.permissions import PERMISSIONS, VIEW_DASHBOARD, NamedPermission

GROUPS: Final = {
    "concord_viewer": ("view_dashboard",),
    "concord_operator": (
        "view_dashboard",
        "revoke_lock",
        "force_release_lock",
        "adjust_counter",
        "reset_counter",
        "pause_queue",
        "redrive_queue",
        "move_message",
        "purge_queue",
        "control_bulk_operation",
        "invalidate_cache",
        "flush_cache",
        "migrate_cache_key",
        "retry_transaction",
        "cancel_task",
        "retry_task",
        "run_schedule",
        "pause_schedule",
        "delete_counter",
        "stop_task",
    ),
    "concord_resolver": (
        "view_dashboard",
        "retry_transaction",
        "resolve_transaction",
        "acknowledge_violation",
    ),
    "concord_auditor": ("view_dashboard", "view_audit_log"),
}
"""The codenames with which each group is created."""


def create_permissions_and_groups(
    *, using: str = DEFAULT_DB_ALIAS, apps: Any = global_apps, **_: Any
) -> None:
    """Create Concord's missing auth permissions. This is a `post_migrate` receiver.

    Concord's auth groups are created only once, together with the permission to view the dashboard.
    This also runs after each `TransactionTestCase` test, so it reads and writes in bulk.
    """
    try:
        content_types = apps.get_model("contenttypes", "ContentType").objects.db_manager(using)
        permission_model = apps.get_model("auth", "Permission")
        groups = apps.get_model("auth", "Group").objects.using(using)
        models = {each: apps.get_model("coordination", each.model) for each in PERMISSIONS}
    except LookupError:  # django.contrib.auth is not installed, or migrations are pending
        return
    # Concord's pages open only in the public schema.
    if using in tenants.current() or not router.allow_migrate_model(using, permission_model):
        return
    if any(field.name == "name" for field in content_types.model._meta.fields):
        return  # contenttypes is half migrated, so no content type can be created yet
    content_types.clear_cache()
    with OwnAtomic(using):
        types = content_types.get_for_models(*models.values())
        type_ids = {permission: types[model].pk for permission, model in models.items()}
        keys, new_keys = _create_permissions(permission_model.objects.using(using), type_ids)
        if keys[VIEW_DASHBOARD.codename] not in new_keys:
            _extend_groups(groups, keys, new_keys)
        elif conf.current().create_groups:
            _create_groups(groups, keys)


def _create_permissions(
    permissions: Any, type_ids: dict[NamedPermission, int]
) -> tuple[dict[str, int], set[int]]:
    """Create the missing permissions. Return all primary keys by codename, and the new keys."""
    existing = _read_keys(permissions, type_ids)
    permissions.bulk_create(
        permissions.model(
            content_type_id=type_id, codename=permission.codename, name=permission.label
        )
        for permission, type_id in type_ids.items()
        if permission.codename not in existing
    )
    keys = _read_keys(permissions, type_ids)  # MySQL returns no keys from a bulk insert.
    return keys, set(keys.values()) - set(existing.values())


def _read_keys(permissions: Any, type_ids: dict[NamedPermission, int]) -> dict[str, int]:
    wanted = {permission.codename: type_id for permission, type_id in type_ids.items()}
    rows = permissions.filter(codename__in=wanted).order_by()
    return {
        codename: key
        for key, codename, type_id in rows.values_list("pk", "codename", "content_type_id")
        if wanted.get(codename) == type_id
    }


def _create_groups(groups: Any, keys: dict[str, int]) -> None:
    """Create each predefined group, unless the project has a group of that name."""
    links = groups.model.permissions.through.objects.using(groups.db)
    new_links: list[Any] = []
    for name, codenames in GROUPS.items():
        group, created = groups.get_or_create(name=name)
        if created:
            new_links.extend(
                links.model(group_id=group.pk, permission_id=keys[codename])
                for codename in codenames
            )
    links.bulk_create(new_links)


def _extend_groups(groups: Any, keys: dict[str, int], new_keys: set[int]) -> None:
    """Give the permissions that an upgrade has added to their predefined groups."""
    for name, codenames in GROUPS.items():
        predefined = {keys[codename] for codename in codenames}
        if predefined & new_keys:
            for group in groups.filter(name=name):
                _grant(group, predefined & new_keys, required=predefined - new_keys)


def _grant(group: Any, keys: set[int], *, required: set[int]) -> None:
    """Give `group` the permissions with these primary keys, if it has the `required` ones."""
    links = group.permissions.through.objects.using(group._state.db)
    if links.filter(group_id=group.pk, permission_id__in=required).count() == len(required):
        links.bulk_create(links.model(group_id=group.pk, permission_id=key) for key in keys)
