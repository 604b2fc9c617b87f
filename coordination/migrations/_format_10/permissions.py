"""Deletes the permissions that nothing checks, after giving their holders the ones that replace them.

This is not a migration, because `django.contrib.auth` is optional. It is one transaction, and has
nothing to do once the old permissions are gone. Until then, their holders lack the new ones.
"""

from collections.abc import Iterator
from typing import Any, Final

from django.db import connections, router

from coordination.connections.django_db import tenants
from coordination.connections.django_db.own_atomic import OwnAtomic
from coordination.security.audit.permissions import PERMISSIONS

ALSO_GRANTED: Final = {
    "change_lockrecord": ("revoke_lock",),
    "delete_lockrecord": ("force_release_lock",),
    "change_counterrecord": ("adjust_counter",),
    "delete_counterrecord": ("reset_counter",),
    "change_queuerecord": (
        "pause_queue",
        "redrive_queue",
        "move_message",
        "control_bulk_operation",
    ),
    "delete_queuerecord": ("purge_queue",),
    "change_cacherecord": ("invalidate_cache", "flush_cache", "migrate_cache_key"),
    "resolve_transaction": ("retry_transaction", "acknowledge_violation"),
}
"""What each permission allowed besides itself, up to 0.9."""
_DEFAULT_ACTIONS: Final = ("add", "change", "delete", "view")


def convert(apps: Any, using: str) -> None:
    """Convert the permissions in one database. Django must have created the new ones there."""
    try:
        model = apps.get_model("auth", "Permission")
    except LookupError:
        return
    if not router.allow_migrate_model(using, model):
        return
    labels = {each.codename: each.label for each in PERMISSIONS}
    own = model.objects.using(using).filter(content_type__app_label="coordination")
    with OwnAtomic(using):
        rows = list(own.order_by().values_list("pk", "codename", "content_type__model"))
        keys = {codename: pk for pk, codename, _ in rows}
        obsolete = {
            codename: pk
            for pk, codename, model_name in rows
            if codename not in labels
            and codename in {f"{action}_{model_name}" for action in _DEFAULT_ACTIONS}
        }
        # A tenant's own copies allow nothing, because Concord's pages open in the public schema.
        is_tenant = using in tenants.current()
        if not obsolete or not (is_tenant or labels.keys() <= keys.keys()):
            return
        references = list(_references(model, using))
        for old, new in () if is_tenant else _replacements(keys):
            for reference in references:
                _copy_grants(reference, keys[old], keys[new], using)
        _delete(model, references, list(obsolete.values()), using)
        for codename in labels.keys() & keys.keys():
            own.filter(pk=keys[codename]).update(name=labels[codename])


def _replacements(existing: dict[str, int]) -> Iterator[tuple[str, str]]:
    for old in existing.keys() & ALSO_GRANTED.keys():
        yield from ((old, new) for new in ALSO_GRANTED[old])
    # Django's admin also shows a model's pages to those who may change it.
    for permission in PERMISSIONS:
        old = f"change_{permission.model}"
        if permission.is_of_admin_page and old in existing:
            yield old, permission.codename


def _references(model: Any, using: str) -> Iterator[Any]:
    """Yield each foreign key to a permission whose table is in this database."""
    tables = connections[using].introspection.table_names()
    for relation in model._meta.get_fields(include_hidden=True):
        if relation.one_to_many and relation.related_model._meta.db_table in tables:
            yield relation.field


def _copy_grants(reference: Any, old: int, new: int, using: str) -> None:
    """Give `new` to the users or groups that have `old`."""
    link = reference.model
    if not link._meta.auto_created:
        return
    (holder,) = (it.attname for it in link._meta.fields if it.is_relation and it is not reference)
    links = link._base_manager.using(using)

    def holders(key: int) -> set[Any]:
        return set(links.filter(**{reference.attname: key}).values_list(holder, flat=True))

    lacking = holders(old) - holders(new)
    links.bulk_create(link(**{holder: each, reference.attname: new}) for each in lacking)


def _delete(model: Any, references: list[Any], keys: list[int], using: str) -> None:
    # Django's cascade would also query the tables that a router keeps in another database.
    connection = connections[using]
    quote = connection.ops.quote_name
    marks = ", ".join(["%s"] * len(keys))
    with connection.cursor() as cursor:
        for field in (*references, model._meta.pk):
            table, column = quote(field.model._meta.db_table), quote(field.column)
            cursor.execute(f"DELETE FROM {table} WHERE {column} IN ({marks})", keys)  # noqa: S608
