"""The AppConfig of the `coordination` app."""

import select
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from threading import Event
from typing import Any

from django.apps import AppConfig, apps
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import post_migrate, pre_migrate
from django.utils.module_loading import module_has_submodule
from django.utils.translation import gettext_lazy

if not hasattr(select, "poll"):
    raise ImproperlyConfigured(
        "Concord needs select.poll, which Windows lacks and eventlet removes. On Windows, use WSL. "
        "Instead of eventlet, use the Celery pool prefork, threads, solo or gevent. Production "
        "needs Linux. macOS is expected to work for development, but Concord is not tested on it."
    )


class CoordinationConfig(AppConfig):
    """Locks, counters, queues, caches and distributed transactions for a Django project."""

    name = "coordination"
    verbose_name = gettext_lazy("Coordination")
    default_auto_field = "django.db.models.BigAutoField"

    def import_models(self) -> None:
        """Also wrap `atomic()`, so that what other apps wrap in `ready()` surrounds the block."""
        super().import_models()
        from coordination.transactions.block import interception

        interception.install()
        _connect_upcalls()  # another app's `ready()` may run first

    def ready(self) -> None:
        """Set up Celery, and register the checks, signal receivers and every app's participants."""
        # The imports that look unused register checks, receivers and fork hooks.
        from coordination.connections import fork_resets, hand_over_hooks  # noqa: F401
        from coordination.connections.django_db import application_name, patches, table_format
        from coordination.django_tasks import receivers  # noqa: F401
        from coordination.health.checks import startup
        from coordination.http import checks as http_checks  # noqa: F401
        from coordination.management import (
            dump_and_flush_hooks,
            format_change,
            migrate_warnings,
            schema_repair,
            sequence_repair,
        )
        from coordination.queues.stores import loaddata  # noqa: F401
        from coordination.routers import overrule_routers
        from coordination.runtime import testmode
        from coordination.security import telemetry
        from coordination.security.audit import groups
        from coordination.transactions.block import listed_databases

        telemetry.install()
        application_name.install()
        table_format.install()
        patches.import_first_in_shell(self.name)
        patches.override_allow_migrate(overrule_routers)
        dump_and_flush_hooks.install(self)
        pre_migrate.connect(format_change.prepare, sender=self)
        pre_migrate.connect(schema_repair.repair_before_migrate, sender=self)
        post_migrate.connect(sequence_repair.advance_after_migrate, sender=self)
        post_migrate.connect(groups.create_permissions_and_groups, sender=self)
        post_migrate.connect(format_change.complete, sender=self)
        post_migrate.connect(migrate_warnings.warn_after_migrate, sender=self)
        testmode.remember_development_databases()
        startup.check_before_start()
        hand_over_hooks.install_for_settings()
        _set_up_celery()
        self._import_participants()
        listed_databases.load_recovery()

    def _import_participants(self) -> None:
        """Import every other app's `participants`. Concord's own are imported on first use."""
        for config in apps.get_app_configs():
            if config is not self and module_has_submodule(config.module, "participants"):
                import_module(f"{config.name}.participants")


def _set_up_celery() -> None:
    """Connect to Celery now if the project uses it, and to any app that it creates later."""
    from coordination.base.celery_api.usage import is_celery_in_use
    from coordination.connections.celery import patches as celery_patches

    if is_celery_in_use():
        from coordination.base.celery_api import application

        _connect_celery_signals()
        application.install()
        for app in celery_patches.existing_apps():
            _adopt_for_outbox(app)
    # The project may import Celery and create its app later, for example in wsgi.py.
    celery_patches.call_for_each_new_app(f"{__name__}:adopt_celery_app")
    celery_patches.call_for_each_finalized_app(_connect_celery_signals)


def adopt_celery_app(app: Any) -> None:
    """Connect Concord to a new Celery app. Celery calls this function as a fixup."""
    from coordination.base.celery_api import application

    _connect_celery_signals()
    application.adopt_if_current(app)
    _adopt_for_outbox(app)


def _adopt_for_outbox(app: Any) -> None:
    from coordination.celery_outbox import celery_hooks

    celery_hooks.adopt(app)


def _connect_celery_signals(_app: object = None) -> None:
    from coordination.celery_outbox import celery_hooks  # noqa: F401
    from coordination.workers.beat_reports import celery_hooks as beat_hooks  # noqa: F401
    from coordination.workers.celery import hooks as celery_integration  # noqa: F401


def _connect_upcalls() -> None:
    from coordination.runtime import upcalls

    # These import their modules on first use, because most processes never call them.
    upcalls.load_builtin_participants.connect(_load_builtin_participants)
    upcalls.ping_store.connect(_ping_store)
    upcalls.findings_about.connect(_findings_about)
    upcalls.record_refused_commit.connect(_record_refused_commit)
    upcalls.report_attempts.connect(_report_attempts)
    upcalls.report_expiries.connect(_report_expiries)
    upcalls.report_stalls.connect(_report_stalls)


def _load_builtin_participants() -> None:
    from coordination import participants  # noqa: F401


def _report_attempts() -> None:
    from coordination.workers.heartbeats.attempt_reports import reporter

    reporter.request()


def _report_expiries(histories: tuple[Any, ...]) -> None:
    from coordination.workers.heartbeats.attempt_reports import reporter

    reporter.save_expiries(histories)


def _report_stalls(queue: str, read: Callable[[], Sequence[Any]], stop: Event) -> None:
    from coordination.workers.heartbeats.stall_reports import report_while_stalled

    report_while_stalled(queue, read, stop)


def _record_refused_commit(grant: Any) -> None:
    from coordination.locks.observe.stale_writes import record_refused_commit

    record_refused_commit(grant)


def _ping_store(kind: str, alias: str) -> None:
    from coordination.health.probes import store_pings

    ping = store_pings.ping_cache if kind == "cache" else store_pings.ping_store
    ping(alias)


def _findings_about(scopes: Mapping[str, str]) -> Sequence[Any]:
    from coordination.health.api import findings_about

    return findings_about(scopes)
