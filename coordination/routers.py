"""The database router that decides which of Concord's tables exist in which database."""

from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

from coordination import conf
from coordination.connections.django_db import tenants
from coordination.kernel.settings.values import DATABASE

LABEL = "coordination"
_LIKE_OUTBOX = frozenset(
    {
        "celerymessage",
        "celeryworker",
        "celerybroker",
        "celerypurge",
        "celeryrollup",
        "celerybeat",
        "taskgroup",
        "taskpart",
    }
)
_WITH_PROJECT_ROWS = _LIKE_OUTBOX | frozenset(
    {"outboxmessage", "inboxrecord", "cacheremoval", "cachewatermark", "cachedeadletter"}
)
_FOLLOWS = {
    **dict.fromkeys(_LIKE_OUTBOX, ("outboxmessage",)),
    "commitrecord": ("witness",),
    "storageformat": ("outboxmessage", "witness"),
}
"""The models that exist beside older ones, which are all that a project's router may name."""
EVERYWHERE = _WITH_PROJECT_ROWS | {"witness", "barrier", "commitrecord", "storageformat"}
LOCKS = frozenset({"lockrow", "lockclaim", "lockanswer", "lockfloor"})
"""The lock models. Their tables exist in each PostgreSQL database that is named in
COORDINATION["STORES"] or COORDINATION["TRANSACTIONS"]["USING"].

Those databases also get the event tables (`EVENTS`), because lock events are written there.
"""
EVENT_STORAGE = frozenset({"eventrowtable", "eventbatchtable"})
"""The tables behind the `Event` model, which is a view in PostgreSQL."""
EVENTS = EVENT_STORAGE | {"event"}
CONSENSUS = frozenset({"registerrow", "acceptorcell", "consensusseat"})
"""The consensus models. Their tables exist in each PostgreSQL database that is named in
COORDINATION["STORES"] or COORDINATION["TRANSACTIONS"]["USING"].
"""
TASKS = frozenset({"taskrow", "taskkey", "schedulerow"})
QUEUES = frozenset(
    {
        "queuerow",
        "queuemessage",
        "queuetally",
        "queueanswer",
        "queuededup",
        "queuewaiter",
        *TASKS,
    }
)
"""The queue models. They exist wherever the lock models do, and in each SQLite store."""
OF_STORES = frozenset(
    {"optimisticvalue", "counterrow", "counteranswer", "countertombstone", "storemark"}
)
"""The models that exist in every database that COORDINATION["STORES"] names.

They also exist in the coordinator's database.
"""
HOLDS = frozenset({"counterhold", "queuehold"})
"""The models of capacity that transactions have reserved. They exist wherever queues do."""
OF_SQLITE = frozenset({"counterevent", "queueevent"})
"""The models that exist only in SQLite databases that are used as a store."""
PORTABLE = _WITH_PROJECT_ROWS | TASKS | {"handledcall", "rejectedcall", "storageformat"}
"""The only tables that Concord creates in databases other than PostgreSQL and SQLite, such as
MySQL. Their rows must commit in the same transaction as the project's own rows, or belong to the
Celery API, which needs no PostgreSQL.
"""


class CoordinationRouter:
    """Decides which of Concord's tables exist in which database.

    Tables that are written in the project's own transactions (`EVERYWHERE`, such as the queue
    outbox) exist in every database. Lock, counter and queue tables also exist in the databases that
    COORDINATION["STORES"] names. All other tables exist only in the coordinator's database,
    COORDINATION["TRANSACTIONS"]["USING"].

    With ATOMIC_DATABASES, the listed databases, the coordinator's and the stores' get these tables
    whatever the routers say. If the project's routers keep them out of another database, list this
    one first in DATABASE_ROUTERS. Without any router, `migrate --database=<alias>` creates all the
    tables that the database supports.
    """

    def allow_migrate(
        self, db: str, app_label: str, model_name: str | None = None, **hints: Any
    ) -> bool | None:
        """Return whether a Concord model's table belongs in `db`; None for other apps."""
        if app_label != LABEL:
            return None
        if model_name is None:
            # An operation without a model installs Concord's SQL functions. It checks for itself
            # which tables exist, and those tables are useless without it. A later router might
            # reject it.
            return True
        try:
            return belongs_in(db, model_name)
        except ImproperlyConfigured:
            # Django's model checks ask too, and must finish so that E001 is reported. A migration
            # passes a historical model, and must not continue with a guess.
            if "model" in hints and hints["model"]._meta.apps is apps:
                return None
            raise

    def db_for_read(self, model: Any, **hints: Any) -> str | None:
        """Return the database alias for a Concord model, or None for other apps' models.

        The alias is always COORDINATION["TRANSACTIONS"]["USING"]. Wherever Concord needs another
        database, it passes that alias explicitly.
        """
        if model._meta.app_label != LABEL:
            return None
        return conf.current().transactions.using

    db_for_write = db_for_read


def overrule_routers(
    db: str, app_label: str, model_name: str | None = None, **hints: Any
) -> bool | None:
    """Return the result of `allow_migrate` that no router may change, or else None."""
    if app_label != LABEL:
        return None
    if model_name and not vendor_supports(db, model_name):
        return False
    if db in tenants.current():
        return False  # A copy in a tenant's schema would hide the table in the public schema.
    if leaders := _FOLLOWS.get(model_name or ""):
        return any(router.allow_migrate_model(db, apps.get_model(LABEL, it)) for it in leaders)
    if not router.routers or not _is_required(db):
        return None
    if model_name is None or belongs_in(db, model_name):
        return True
    # The migrations fail on an arbitrary part of the other tables, so allow all of them or none.
    return all(_routers_allow(db, model) for model in apps.get_app_config(LABEL).get_models())


def migrate_advice(db: str) -> str:
    """Return the sentence that says how `db` gets the tables and functions that it lacks."""
    command = f"manage.py migrate --database={db}"
    if _is_required(db) or not _is_kept_out(db):
        return f"Run {command}."
    return (
        "A router keeps Concord out of this database. List "
        f"'coordination.routers.CoordinationRouter' first in DATABASE_ROUTERS, then run {command}."
    )


def _is_required(db: str) -> bool:
    """Return whether an `atomic()` that spans ATOMIC_DATABASES needs Concord's tables in `db`."""
    try:
        listed = conf.current().atomic_databases
    except ImproperlyConfigured:
        return False  # Django's model checks must finish, so that E001 is reported.
    if db in listed:
        return vendor_supports(db, "barrier")
    return bool(listed) and (has_locks(db) or _is_sqlite_store(db))


def _is_kept_out(db: str) -> bool:
    models = apps.get_app_config(LABEL).get_models()
    needed = [model for model in models if belongs_in(db, model.__name__.lower())]
    return not (_routers_allow(db) and all(_routers_allow(db, model) for model in needed))


def _routers_allow(db: str, model: Any = None) -> bool:
    """Ask DATABASE_ROUTERS, without `overrule_routers`, about a model or about Concord's SQL."""
    hints = {"model_name": model._meta.model_name, "model": model} if model else {}
    return type(router).allow_migrate(router, db, LABEL, **hints)


def belongs_in(db: str, model_name: str) -> bool:
    """Return whether the settings call for the table of this Concord model in database `db`."""
    if model_name in LOCKS | CONSENSUS:
        return has_locks(db)
    if model_name in QUEUES | HOLDS:
        # The coordinator's database holds the results of tasks whose queue is in no database.
        has_results = model_name in TASKS and db == conf.current().transactions.using
        return has_results or has_locks(db) or _is_sqlite_store(db)
    if model_name in OF_SQLITE:
        return _is_sqlite_store(db)
    if model_name in EVENTS and has_locks(db):
        return True
    if model_name in EVERYWHERE or db == conf.current().transactions.using:
        return True
    return model_name in OF_STORES and db in _store_databases()


def vendor_supports(db: str, model_name: str) -> bool:
    """Return whether the vendor of database `db`, such as MySQL, supports this Concord model."""
    vendor = connections[db].vendor
    if vendor == "sqlite":
        return model_name not in CONSENSUS | EVENT_STORAGE | {"commitrecord"}
    return vendor == "postgresql" or model_name in PORTABLE


def _store_databases() -> set[str]:
    return {store.using for store in conf.current().stores.values()}


def has_locks(db: str) -> bool:
    """Return whether Concord's lock tables belong in the database with the alias `db`.

    They belong in each PostgreSQL database that is named in COORDINATION["STORES"] or
    COORDINATION["TRANSACTIONS"]["USING"].
    """
    # The coordinator's database always has the lock tables: it may become a store later.
    settings = conf.current()
    used = {settings.transactions.using} | {
        store.using for store in settings.stores.values() if store.backend == DATABASE
    }
    return db in used and connections[db].vendor == "postgresql"


def _is_sqlite_store(db: str) -> bool:
    """Return whether the database `db` is a SQLite file that COORDINATION["STORES"] names."""
    used = {store.using for store in conf.current().stores.values() if store.backend == DATABASE}
    return db in used and connections[db].vendor == "sqlite"
