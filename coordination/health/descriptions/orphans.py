"""Describes prepared branches that have no transaction."""

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.descriptions.parts import Params, ProblemDescription, concord_command


def describe(alias: str, params: Params) -> ProblemDescription:
    """Return the texts of the problem."""
    count = params.get("count", 1)
    title = ngettext_lazy(
        "{count:,} prepared branch in database {alias} has no transaction",
        "{count:,} prepared branches in database {alias} have no transaction",
        count,
    )
    effect = _(
        "The coordinator has no record of {gid}, as after a restore or a failover. Such a branch "
        "keeps its row locks and blocks vacuum until an operator finishes it."
    )
    return ProblemDescription(
        format_lazy(title, count=count, alias=alias),
        format_lazy(effect, gid=params.get("gid", "-")),
        _("Finish each branch in the same way as the other branches of its transaction."),
        concord_command("resolve", "--orphan", "--reason", "..."),
    )
