"""Checks that the installed libraries are recent enough for the features that the project uses."""

import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import metadata
from importlib.util import find_spec

from django.conf import settings as django_settings
from django.core.checks import CheckMessage, Error, Warning, register  # noqa: A004

from coordination import optional_packages
from coordination.connections.backend_settings import task_entries
from coordination.connections.django_db import tenants
from coordination.health.checks.registration import TAG, with_settings
from coordination.kernel.settings.values import RABBITMQ, ZOOKEEPER, Settings
from coordination.kernel.settings.zookeeper import SASL

_LOGIN_BACKEND = "concord_dashboard.login_backend.LoginThrottleBackend"
_BACKPORT = "django_tasks"
_NAMED_MODULES_MAX = 10


@register(TAG)
@with_settings
def check_tasks_framework(_: Settings) -> Iterator[CheckMessage]:
    """Check that a project with `QueueBackend` has a tasks framework that it can use (E274)."""
    from coordination.django_tasks.configured_backends import framework_errors

    for message in framework_errors():
        yield Error(message, hint="Until then, no task can be enqueued or run.", id="concord.E274")


@register(TAG)
@with_settings
def check_backport_imports(_: Settings) -> Iterator[CheckMessage]:
    """Warn (W276) if Django has its own tasks, but the project imports from their backport."""
    if not (find_spec("django.tasks") and find_spec(_BACKPORT) and task_entries()):
        return
    modules = _modules_importing_backport()
    if not modules:
        return
    names = ", ".join(modules[:_NAMED_MODULES_MAX])
    if len(modules) > _NAMED_MODULES_MAX:
        names += f" and {len(modules) - _NAMED_MODULES_MAX} more"
    yield Warning(
        f"These modules import from the backport django_tasks: {names}. On this version of Django, "
        "QueueBackend uses django.tasks, so the backport's signals are never sent and its "
        "exceptions are never raised.",
        hint="Import from django.tasks instead. Then remove 'django_tasks' from INSTALLED_APPS, "
        "unless another package needs it.",
        id="concord.W276",
    )


def _modules_importing_backport() -> list[str]:
    """Read the sources: `sys.modules` lacks late imports, and has those of third parties."""
    from coordination.kernel.module_imports import imports_backport
    from coordination.workers.supervisor.project_sources import read_own_sources

    return sorted(
        source.name
        for source in read_own_sources()
        if source.name.partition(".")[0] != _BACKPORT
        and imports_backport(source.text, backport=_BACKPORT, successor="django.tasks")
    )


@register(TAG)
@with_settings
def check_optional_packages(settings: Settings) -> Iterator[CheckMessage]:
    """Warn (W275) if a feature in use has an unsupported version of its optional package."""
    for package, user in dict(_packages_in_use(settings)).items():
        if package.installed_version() is not None:  # the feature reports a missing package
            yield from _check_installed(package.requirement, user=user, id_="concord.W275")


def _packages_in_use(settings: Settings) -> Iterator[tuple[optional_packages.OptionalPackage, str]]:
    for store in settings.stores.values():
        if store.backend == RABBITMQ:
            yield optional_packages.AMQP, "A RabbitMQ store"
        elif store.backend == ZOOKEEPER:
            yield optional_packages.KAZOO, "A ZooKeeper store"
            if getattr(store.options.get("security"), "auth", None) == SASL:
                yield optional_packages.PURE_SASL, "A ZooKeeper store with SASL"
    if settings.encryption.keys:
        yield optional_packages.CRYPTOGRAPHY, "COORDINATION['ENCRYPTION']"
    if tenants.aliases():
        yield optional_packages.TENANTS, "Concord"
    if "opentelemetry.sdk.trace" in sys.modules:
        yield optional_packages.OPENTELEMETRY, "Concord's tracing"
    if _LOGIN_BACKEND in django_settings.AUTHENTICATION_BACKENDS:
        yield optional_packages.AXES, "throttle_logins()"


@register(TAG)
@with_settings
def check_beat_versions(_: Settings) -> Iterator[CheckMessage]:
    """Check the versions of Celery (W270) and django-celery-beat (W271) under Concord's beat."""
    from coordination.health.doctor.broker import celery_app

    app = celery_app()
    if app is None or "coordination." not in (scheduler := str(app.conf.beat_scheduler)):
        return
    from coordination.connections.celery.compat import daylight_saving_problem

    if problem := daylight_saving_problem(app):
        yield Warning(
            problem, hint="Upgrade Celery, or set CELERY_TIMEZONE = 'UTC'.", id="concord.W270"
        )
    if "database_beat" in scheduler:
        requirement = optional_packages.CELERY_BEAT.requirement
        yield from _check_installed(requirement, user="SharedDatabaseScheduler", id_="concord.W271")


@register(TAG, deploy=True)
@with_settings
def check_broker_client(_: Settings) -> Iterator[CheckMessage]:
    """Warn (W272) if the broker is Redis, and kombu does not declare support for this redis-py."""
    from coordination.health.doctor.broker import celery_app

    app = celery_app()
    if app is None or not str(app.conf.broker_write_url).startswith(("redis", "sentinel")):
        return
    user = f"The Redis transport of kombu {metadata.version('kombu')}"
    for line in metadata.requires("kombu") or ():
        if line.startswith("redis") and line.endswith('"redis"'):
            yield from _check_installed(line.partition(";")[0], user=user, id_="concord.W272")


def _check_installed(text: str, *, user: str, id_: str) -> Iterator[CheckMessage]:
    from packaging.requirements import Requirement

    requirement, installed = Requirement(text), None
    with suppress(metadata.PackageNotFoundError):
        installed = metadata.version(requirement.name)
    if installed is None or not requirement.specifier.contains(installed, prereleases=True):
        yield Warning(
            f"{user} supports {text}, but {installed or 'no version'} is installed.",
            hint="Install versions that fit together; see docs/reference/checks.md.",
            id=id_,
        )
