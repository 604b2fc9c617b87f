"""Checks that the databases of ATOMIC_DATABASES and of `@distributed_atomic` can commit together.

Ordinary commands read only the setting. `check --deploy` and `concord doctor` also load the
decorated functions and query the servers.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import cache
from typing import Final

from django.conf import settings as django_settings
from django.core.checks import ERROR, WARNING, CheckMessage, Error, Warning, register  # noqa: A004
from django.db import DEFAULT_DB_ALIAS, connections
from django.urls import get_resolver

from coordination import conf
from coordination.health.checks import shared_commit_messages as messages
from coordination.health.checks.capabilities import CAPABILITY_IDS, MissingCapability
from coordination.health.checks.registration import TAG, with_settings
from coordination.health.doctor import commit_facts
from coordination.kernel.commit_obstacles import (
    CommitObstacle,
    DatabaseFacts,
    Reason,
    find_obstacles,
    must_commit_first,
)
from coordination.kernel.settings.values import DATABASE, Settings
from coordination.kernel.suggestions import unknown_message
from coordination.queues.app_modules import load_declarations

ReadFacts = Callable[[str], DatabaseFacts]

_INVALID_ENTRIES: Final = (Reason.AUTOCOMMIT_OFF, Reason.MIRROR, Reason.ENGINE)
"""The obstacles that `check_atomic_databases` already reports as errors."""


@register(TAG)
@with_settings
def check_atomic_databases(settings: Settings) -> Iterator[CheckMessage]:
    """Check ATOMIC_DATABASES against DATABASES, without connecting (E290 to E292, E297)."""
    listed = settings.atomic_databases
    for obstacle in obstacles_among(settings, listed, commit_facts.from_settings):
        error = messages.for_setting(obstacle)
        yield MissingCapability(error) if error.id in CAPABILITY_IDS else error
    if len(listed) == 1 and len(connections.settings) > 1:
        yield Error(
            f"{messages.SETTING} lists only {listed[0]!r}, so atomic() spans no other database.",
            hint="List every database that must commit with it ('default' is not implied), or "
            "remove the setting.",
            id="concord.E297",
        )


# Without Django's tag "database", so that it also runs when no `--database` is given.
@register(TAG, deploy=True)
@with_settings
def check_shared_commits(settings: Settings) -> Iterator[CheckMessage]:
    """Query the databases that must commit together (E292 to E294, W295, W296, W298)."""
    if settings.unsafe_sequential_commit:
        yield _sequential_commit_message(ERROR, "concord.E294")
    read_once = cache(commit_facts.from_server)
    yield from _check_servers(settings, read_once)
    yield from _check_commit_order(settings, read_once)


def doctor_messages(failures: Mapping[str, str]) -> Iterator[CheckMessage]:
    """Like `check_shared_commits`, but do not wait again for a database that did not respond.

    `failures` has the errors of the doctor's probes, by the probe's name.
    """

    def read(alias: str) -> DatabaseFacts:
        if (error := failures.get(f"database {alias}")) is not None:
            return replace(commit_facts.from_settings(alias), error=error)
        return commit_facts.from_server(alias)

    settings = conf.current()
    if settings.unsafe_sequential_commit:  # The doctor also runs on laptops.
        yield _sequential_commit_message(WARNING, "concord.W294")
    yield from _check_servers(settings, cache(read))


def _check_servers(settings: Settings, read_once: ReadFacts) -> Iterator[CheckMessage]:
    of_setting = obstacles_among(settings, settings.atomic_databases, read_once)
    for obstacle in of_setting:
        if obstacle.reason not in _INVALID_ENTRIES:
            yield messages.for_setting(obstacle)
    if len(connections.settings) > 1:
        yield from _load_decorated_functions()
        yield from _check_decorators(settings, read_once, reported=of_setting)


def _check_commit_order(settings: Settings, read: ReadFacts) -> Iterator[CheckMessage]:
    listed = settings.atomic_databases
    if len(listed) < 2 or settings.unsafe_sequential_commit:
        return
    if must_commit_first(DEFAULT_DB_ALIAS, [read(alias) for alias in listed]):
        yield messages.for_early_commit(read(DEFAULT_DB_ALIAS))


def _check_decorators(
    settings: Settings, read: ReadFacts, *, reported: Collection[CommitObstacle]
) -> Iterator[CheckMessage]:
    from coordination.transactions.block import declarations

    functions: dict[CommitObstacle, list[str]] = {}
    for function, aliases in sorted(declarations.decorated.items()):
        members = {alias for alias in aliases if alias in connections}
        for alias in sorted(set(aliases) - members):
            problem = unknown_message("database", alias, connections)
            yield Warning(f"@distributed_atomic on {function}: {problem}", id=messages.DECORATOR_ID)
        if not members.isdisjoint(settings.atomic_databases):
            members.update(settings.atomic_databases)
        for obstacle in obstacles_among(settings, members, read):
            # A function may read from a replica.
            if obstacle not in reported and obstacle.reason is not Reason.MIRROR:
                functions.setdefault(obstacle, []).append(function)
    for obstacle, names in functions.items():
        yield messages.for_decorators(obstacle, names)


def _load_decorated_functions() -> Iterator[CheckMessage]:
    """Import the tasks, the consumers and the views. Warn if the URLconf cannot be loaded."""
    load_declarations()
    if not getattr(django_settings, "ROOT_URLCONF", None):
        return
    try:
        _ = get_resolver().reverse_dict  # which also loads the nested resolvers
    except Exception as error:  # noqa: BLE001 - importing a module can raise anything
        yield Warning(
            f"Views with @distributed_atomic were not checked: the URLconf raised {error!r}.",
            hint="Run `manage.py check` to see the traceback.",
            id=messages.UNVERIFIED_ID,
        )


def obstacles_among(
    settings: Settings, aliases: Collection[str], read: ReadFacts
) -> list[CommitObstacle]:
    """Return what keeps these databases from committing together."""
    if not aliases or settings.transactions.using not in connections:  # E002 reports the latter
        return []
    if len(aliases) == 1:  # A plain commit needs nothing from the server.
        read = commit_facts.from_settings
    obstacles = find_obstacles(
        [read(alias) for alias in connections if alias in aliases],
        coordinator=read(settings.transactions.using),
        has_default_register=settings.transactions.register == DATABASE,
        allows_sequential=settings.unsafe_sequential_commit,
    )
    return list(obstacles)


def _sequential_commit_message(level: int, check_id: str) -> CheckMessage:
    return CheckMessage(
        level,
        "COORDINATION['UNSAFE_SEQUENTIAL_COMMIT'] is on. Databases that cannot share a commit are "
        "committed one after the other, so a failure can apply only part of a transaction.",
        hint="Set it only for development and tests. Without it, this check names what the "
        "databases lack.",
        id=check_id,
    )
