"""Says how to end a holder of PostgreSQL's locks or of an old snapshot."""

from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.rules.text_parts import concord_command
from coordination.transactions.core import prepared_names
from coordination.translatable import Text

_TERMINATE: Final = "SELECT pg_terminate_backend({});"
_FIXES: Final = {
    "session": (_("Finish that session's transaction, or roll it back with: {sql}"), _TERMINATE),
    "advisory": (
        _("Release that session's advisory lock, or end the session with: {sql}"),
        _TERMINATE,
    ),
    "prepared": (
        _("Let its transaction manager finish it. If it is abandoned, run in its database: {sql}"),
        "ROLLBACK PREPARED '{}';",
    ),
    "slot": (
        _("Start its standby, or end the long query there. If the standby is gone, run: {sql}"),
        "SELECT pg_drop_replication_slot('{}');",
    ),
    "standby": (_("End the long query on the standby, or turn off its hot_standby_feedback."), ""),
}
"""The advice and the SQL for each kind of holder."""


def ending_command(kind: str, name: str) -> str:
    """Return the SQL that ends a holder, or the command for a branch that Concord must finish."""
    if gid := prepared_names.gid_of(name):
        return concord_command("resolve", gid, "--explain")
    _advice, sql = _FIXES[kind]
    return sql.format(name.replace("'", "''"))


def ending_fix(kind: str, name: str) -> Text:
    """Return the advice on how to end a holder, with its SQL."""
    advice, _sql = _FIXES[kind]
    return format_lazy(advice, sql=ending_command(kind, name))
