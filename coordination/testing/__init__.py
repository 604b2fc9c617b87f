"""Tools for testing a project that uses Concord.

`ConcordTestMixin` and the pytest fixture `concord` isolate each test; see `docs/guides/testing.md`.
`participant_contract` tests a participant and needs pytest; see
`docs/guides/testing-participants.md`.

Names are loaded on first use, so that a project without pytest can import the mixin.
"""

from typing import TYPE_CHECKING

from coordination.kernel.exports import lazy_exports

if TYPE_CHECKING:
    from coordination.testing.contract import ParticipantContract, participant_contract
    from coordination.testing.mixin import ConcordTestMixin
    from coordination.testing.queue_sandbox import PublishedMessage, Sandbox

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
    "PublishedMessage": "queue_sandbox",
    "Sandbox": "queue_sandbox",
    "participant_contract": "contract",
}
if not TYPE_CHECKING:  # a type checker would accept any name
    __getattr__ = lazy_exports(__name__, _MODULES)
