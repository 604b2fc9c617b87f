"""Group membership with leases, and a hash ring that assigns keys to the live members.

Names are loaded on first use, so that `ring` can be imported without Django.
"""

from typing import TYPE_CHECKING

from coordination.kernel.exports import lazy_exports, listed_names

if TYPE_CHECKING:
    from coordination.membership.api import Membership
    from coordination.membership.core.types import Member
    from coordination.membership.ring import Ring, Transfer, slot_of

__all__ = ["Member", "Membership", "Ring", "Transfer", "slot_of"]

_MODULES = {
    "Member": "core.types",
    "Membership": "api",
    "Ring": "ring",
    "Transfer": "ring",
    "slot_of": "ring",
}
if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = lazy_exports(__name__, _MODULES)
    __dir__ = listed_names(__name__)
