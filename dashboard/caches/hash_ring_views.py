"""The view that shows a hash ring's members and previews the effect of a membership change."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.views.decorators.http import require_safe

from coordination.exceptions import CoordinationError, InvalidArgument
from coordination.membership.api import Membership
from coordination.membership.core.rendezvous_hash import SLOTS
from coordination.membership.ring import Ring, slot_of

from ..package import reverse_page
from ..web.page import render_page
from ..web.permissions import viewer_required
from ..web.rendering import render_template, template_name
from .ring_queries import cache_ring, member_rows

PREFERENCE_COUNT = 3
"""The number of ring members listed for a key: its owner, then the members that would take over."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotMove:
    """The hash slots that would move from `source` to `target` if a ring member joined or left."""

    source: str
    target: str
    slots: int
    share: float


@require_safe
@viewer_required
def hash_ring(request: HttpRequest) -> HttpResponse:
    """Render the page of a hash ring, selected by `?cache=`, or by `?name=` and optionally `store`.

    The parameter `join` or `leave` names a member, and previews which slots would move if that
    member joined or left. `bare` omits the page frame, for the script that polls this view.
    """
    params = {
        name: request.GET.get(name, "").strip()
        for name in ("cache", "name", "store", "join", "leave", "key")
    }
    context: dict[str, Any] = {}
    if params["cache"] or params["name"]:
        try:
            ring = _load_ring(params)
            context |= _members_context(ring, params["key"])
            context |= _preview_context(ring, params)
        except CoordinationError as error:
            context["error"] = str(error)
    if "bare" in request.GET:
        bare = {"layout": template_name("bare.html"), "asked": params}
        return render_template(request, "ring.html", bare | context)
    return render_page(
        request,
        "ring.html",
        title=_("Hash ring"),
        current="rings",
        crumbs=[(_("Rings"), reverse_page("rings"))],
        data={},
        layout=template_name("page.html"),
        asked=params,
        **context,
    )


def _load_ring(params: Mapping[str, str]) -> Ring:
    """Return the ring of a cache's nodes, or the ring of a named `Membership`.

    Raises:
        CoordinationError: The members cannot be read.
    """
    if params["cache"]:
        return cache_ring(params["cache"])
    return Membership(params["name"], params["store"] or None).ring()


def _members_context(ring: Ring, key: str) -> dict[str, Any]:
    """Return the template context that lists a hash ring's members.

    If `key` is given, add its hash slot, the member that owns the slot, and those next in line.
    """
    slot = slot_of(key) if key and ring.members else None
    return {
        "ring": ring,
        "members": member_rows(ring),
        "slot": slot,
        "preferred": [] if slot is None else ring.preferences(slot, PREFERENCE_COUNT),
    }


def _preview_context(ring: Ring, params: Mapping[str, str]) -> dict[str, Any]:
    """Return the template context with the hash slots that move if a member joins or leaves.

    Raises:
        CoordinationError: The change is invalid or has already happened.
    """
    if params["join"] in ring.members:
        raise InvalidArgument(_("{name} is already a member.").format(name=params["join"]))
    if params["join"]:
        after = ring.with_member(params["join"])
    elif params["leave"]:
        after = ring.without_member(params["leave"])
    else:
        return {}
    moves = _slot_moves(ring, after)
    return {"after": after, "moves": moves, "moved": sum(move.share for move in moves)}


def _slot_moves(ring: Ring, after: Ring) -> list[SlotMove]:
    """Return how many hash slots would move between each pair of members if `ring` became `after`.

    The largest moves come first.
    """
    moves = [
        SlotMove(
            source=each.source or _("unassigned"),
            target=each.target or _("unassigned"),
            slots=len(each.slots),
            share=len(each.slots) / SLOTS,
        )
        for each in ring.preview(after)
    ]
    return sorted(moves, key=lambda move: -move.slots)
