"""Describes the problems of databases, stores and the broker."""

import shlex
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.causes import Cause
from coordination.health.descriptions.parts import (
    DOCTOR_COMMAND,
    Params,
    ProblemDescription,
    join_sentences,
    with_error,
)
from coordination.health.login_failures import is_login_failure
from coordination.health.write_rejections import is_denial, is_write_rejection
from coordination.translatable import Text


def _database(alias: str, params: Params) -> ProblemDescription:
    effect = _("Transactions with a participant in this database abort or cannot finish.")
    if params.get("is_coordinator"):
        effect = _("No transaction can begin or finish, and nothing is audited.")
    titles = (
        _("The database {name} is unreachable"),
        _("The database {name} rejects the login"),
        _("The database {name} rejects writes"),
    )
    return _server(titles, alias, effect, f"DATABASES[{alias!r}]", params)


def _store(alias: str, params: Params) -> ProblemDescription:
    effect = _("Calls on its locks, counters and queues fail.")
    titles = (
        _("The store {name} is unreachable"),
        _("The store {name} rejects the login"),
        _("The store {name} rejects writes"),
    )
    return _server(titles, alias, effect, f"COORDINATION['STORES'][{alias!r}]", params)


def _cache(alias: str, params: Params) -> ProblemDescription:
    effect = _("The caches on this server cannot store or invalidate values.")
    titles = (
        _("The Redis of the cache {name} is unreachable"),
        _("The Redis of the cache {name} rejects the login"),
        _("The Redis of the cache {name} rejects writes"),
    )
    return _server(titles, alias, effect, f"CACHES[{alias!r}]", params)._replace(effect=effect)


def _broker(_subject: str, params: Params) -> ProblemDescription:
    effect = _("Celery's workers receive no tasks, so participants in workers do not run.")
    titles = (
        _("The broker is unreachable"),
        _("The broker rejects the login"),
        _("The broker rejects writes"),
    )
    return _server(titles, "", effect, "CELERY_BROKER_URL", params)


def _server(
    titles: tuple[Text, Text, Text], alias: str, effect: Text, setting: str, params: Params
) -> ProblemDescription:
    error = params.get("error", "")
    if not params.get("stops_work", True):
        effect = _("Work goes on without this server.")
    rejects_writes = is_write_rejection(error)
    if params.get("holds_heartbeats") and not rejects_writes:
        effect = join_sentences(effect, _("The heartbeats of the processes cannot be read."))
    if is_login_failure(error):
        title, advice = titles[1], _("Correct the user and the password in {setting}.")
    elif is_denial(error):
        title, advice = titles[2], _("Give the account in {setting} the permission that it lacks.")
    elif rejects_writes:
        title = titles[2]
        advice = _(
            "Free memory or disk space, make the server writable, or point {setting} at the "
            "primary."
        )
    else:
        title, advice = titles[0], _("Start the server, or correct its address in {setting}.")
    fix = with_error(format_lazy(advice, setting=setting), error)
    return ProblemDescription(format_lazy(title, name=alias), effect, fix, DOCTOR_COMMAND)


def _not_migrated(alias: str, params: Params) -> ProblemDescription:
    return ProblemDescription(
        format_lazy(_("The database {name} is not migrated"), name=alias),
        _("Some of Concord's tables are missing, so a loss of data would not be noticed.")
        if params.get("is_store")
        else _("Some of Concord's tables are missing, so no incidents are recorded or alerted."),
        _("Apply the migrations."),
        shlex.join(["python", "manage.py", "migrate", f"--database={alias}"]),
    )


DESCRIBERS: Final = {
    Cause.DATABASE_UNREACHABLE: _database,
    Cause.BROKER_UNREACHABLE: _broker,
    Cause.STORE_UNREACHABLE: _store,
    Cause.CACHE_UNREACHABLE: _cache,
    Cause.NOT_MIGRATED: _not_migrated,
}
