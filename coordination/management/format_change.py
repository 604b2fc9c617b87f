"""The steps of `migrate` that a migration cannot take, because they reach beyond its database.

They precede the migration that changes the database's format, and can be repeated. A database in
today's format therefore proves that the project's other stores were converted too.
"""

import sys
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from django.apps import apps as global_apps
from django.core.management import CommandError
from django.db import router
from django.db.migrations import Migration

from coordination import conf, registry
from coordination.connections.django_db import tenants
from coordination.exceptions import CoordinationError
from coordination.kernel.settings.values import REDIS, ZOOKEEPER, StoreSettings
from coordination.kernel.storage_format import FORMAT
from coordination.management.migrate_warnings import warn
from coordination.routers import LABEL
from coordination.runtime import testmode

FIRST_MIGRATION: Final = "0001_initial"
FORMAT_MIGRATION: Final = "0106_format_10"

type Plan = Sequence[tuple[Migration, bool]]


def prepare(*, using: str, plan: Plan = (), **_: Any) -> None:
    """Receive `pre_migrate`: refuse under old processes, and convert the other stores."""
    planned = {
        step.name for step, is_backwards in plan if step.app_label == LABEL and not is_backwards
    }
    is_upgrade = FIRST_MIGRATION not in planned and any(it <= FORMAT_MIGRATION for it in planned)
    if not is_upgrade or not _is_real_site(using):
        return
    import sqlite3  # which the start of a project must not load

    from coordination.management import old_processes

    try:
        old_processes.require_none()
        if FORMAT_MIGRATION in planned:
            _convert_stores(using)
    except (CoordinationError, sqlite3.Error, OSError) as error:
        raise CommandError(
            f"Concord cannot change to storage format {FORMAT}: {error}\nThe database {using!r} "
            "was not migrated. Every store must be reachable. Run migrate again after the fix."
        ) from error


def complete(*, using: str, apps: Any = global_apps, **kwargs: Any) -> None:
    """Receive `post_migrate`: convert the permissions, and each Redis that has no stamp.

    Such a Redis is new to the project, was emptied, or was restored from an old backup.
    """
    # `flush` sends the signal too, without a plan.
    if "plan" not in kwargs or "storageformat" not in apps.all_models[LABEL]:
        return
    from coordination.migrations._format_10 import permissions

    permissions.convert(apps, using)
    if _is_real_site(using):
        warn("convert its Redis stores", partial(_convert_unstamped, using))


def _is_real_site(using: str) -> bool:
    marker = global_apps.get_model(LABEL, "storageformat")
    is_skipped = testmode.active() or using in tenants.current()
    return not is_skipped and router.allow_migrate_model(using, marker)


def _convert_stores(using: str) -> None:
    from coordination.migrations._format_10 import interventions, lock_file

    settings = conf.current()
    is_coordinator = using == settings.transactions.using
    for store in settings.stores.values():
        technology = registry.technology_of(store)
        if technology == "sqlite" and (is_coordinator or store.using == using):
            lock_file.merge_old_file(store)
        elif technology == REDIS and is_coordinator:
            sys.stderr.writelines(f"{note}\n" for note in _convert_redis(store))
        elif technology == ZOOKEEPER and is_coordinator:
            _stamp_zookeeper(store)
    if is_coordinator:
        interventions.collect_unprojected(using)


def _convert_unstamped(using: str) -> list[str]:
    from coordination.connections.format_stamps import REDIS_KEY

    settings = conf.current()
    if using != settings.transactions.using:
        return []
    notes = []
    for store in settings.stores.values():
        if registry.technology_of(store) == REDIS:
            stamp = registry.redis_store(store.alias).call("GET", REDIS_KEY)
            notes += _convert_redis(store) if stamp is None else []
    return notes


def _convert_redis(store: StoreSettings) -> list[str]:
    """Convert and stamp a Redis store. Return the notes for the operator."""
    from coordination.connections.format_stamps import REDIS_KEY
    from coordination.migrations._format_10 import queue_options

    notes = queue_options.convert_redis(store.alias)
    # A later release's stamp stays, so that this release's processes are refused.
    registry.redis_store(store.alias).call("SET", REDIS_KEY, FORMAT, "NX")
    return notes


def _stamp_zookeeper(store: StoreSettings) -> None:
    from coordination.connections.format_stamps import ZOOKEEPER_NODE, number_of

    client = registry.zookeeper_store(store.alias)  # raises if kazoo is not installed
    from coordination.connections.zookeeper import requests

    path = client.root + ZOOKEEPER_NODE
    requests.create_missing(requests.with_ancestors(path), client.execute)
    ((stamp, _),) = client.execute(requests.GetData(path))
    if (number_of(stamp) or 0) < FORMAT:
        client.execute(requests.Multi([requests.SetData(path, b"%d" % FORMAT)]))
