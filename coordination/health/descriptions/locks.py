"""Describes locks whose waiters keep timing out."""

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.health.descriptions.parts import Params, ProblemDescription


def describe(key: str, params: Params) -> ProblemDescription:
    """Return the texts about the lock or semaphore with this key (`store kind name`)."""
    kind, _space, name = key.partition(" ")[2].partition(" ")
    count, others = params.get("count", 1), params.get("holding", 1) - 1
    owner = params.get("owner", "?") + (f" (+{others})" if others else "")
    title = _("The lock {name} is stuck")
    if kind == "semaphore":
        title = _("The semaphore {name} is stuck")
    effect = ngettext_lazy(
        "{count:,} waiter has timed out behind the holder {owner}.",
        "{count:,} waiters have timed out behind the holder {owner}.",
        count,
    )
    fix = _(
        "If the holder hangs, stop its process, or request or force the release on the lock's "
        "page. If its work takes this long, give the callers a longer wait, or let them skip it."
    )
    return ProblemDescription(
        format_lazy(title, name=name), format_lazy(effect, count=count, owner=owner), fix
    )
