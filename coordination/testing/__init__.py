"""Help for a project's own tests.

`ConcordTestMixin` and the pytest fixture `concord` isolate each test; see `docs/testing.md`.
`participant_contract` tests a participant and needs pytest; see `docs/testing-participants.md`.

Names are loaded on first use, so that a project without pytest can import the mixin.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from coordination.testing.contract import ParticipantContract
    from coordination.testing.making import participant_contract
    from coordination.testing.mixin import ConcordTestMixin
    from coordination.testing.sandbox import PublishedMessage, Sandbox

__all__ = [
    "ConcordTestMixin",
    "ParticipantContract",
    "PublishedMessage",
    "Sandbox",
    "participant_contract",
]

_MODULES = {
    "ConcordTestMixin": "mixin",
    "ParticipantContract": "contract",
    "PublishedMessage": "sandbox",
    "Sandbox": "sandbox",
    "participant_contract": "making",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)


def __dir__() -> list[str]:
    return sorted(__all__)
