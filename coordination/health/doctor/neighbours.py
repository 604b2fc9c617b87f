"""Name the other nodes that use a store."""

from django.core.checks import Warning  # noqa: A004

from coordination import registry
from coordination.health.doctor import Probe
from coordination.security.project_identity import own_identity
from coordination.workers.heartbeats.neighbours import neighbours_of


def probe(alias: str) -> Probe:
    """Check one store. The detail is empty if no other node uses it."""
    own, found = own_identity(), neighbours_of(alias)
    names = ", ".join(sorted({repr(each.node) for each in found}))
    projects = {repr(each.node) for each in found if each.address and not each.shares_database(own)}
    remedy = "database" if registry.settings_of(alias).using else "PREFIX for this store"
    if projects == {repr(own.node)}:
        finding = (
            f"Node {own.node!r} has lately used the store {alias!r} with another database. Either "
            "this project's database was moved or restored, or two projects have this NODE."
        )
    else:
        finding = (
            f"Another project uses the store {alias!r}: node {', '.join(sorted(projects))}, with "
            "another database."
        )
    warning = Warning(
        f"{finding} Projects on one store share all locks, counters and queues of the same name.",
        hint=f"Give each project its own {remedy}, and its own NODE. If you have just moved this "
        "project's database, the warning ends 30 minutes after you restart Concord's processes.",
        id="concord.W138",
    )
    return Probe(
        name=f"nodes {alias}",
        answered=True,
        detail=names and f"other nodes that use this store: {names}",
        messages=(warning,) if projects else (),
    )
