"""Sign and verify the messages exchanged with peers: projects that cannot read our tables.

`PEERS` lists them with their shared secrets. Any other node is assumed to share the coordinator's
database, so its messages only name the rows to read.
"""

import secrets
from collections.abc import Mapping
from typing import Any

from coordination import conf
from coordination.base.celery_api import rejections
from coordination.exceptions import BadSignature
from coordination.kernel.reprs import short_repr
from coordination.kernel.signed_envelopes import Envelope, seal, sender_of, unseal
from coordination.runtime import clock

NONCE_BYTES = 12


def is_peer(node: str) -> bool:
    """Return whether `node` is another project (a peer), so that messages to it must be signed."""
    return node in conf.current().peers


def sign_message(task: str, node: str, arguments: Mapping[str, Any]) -> dict[str, str]:
    """Build the signed message that lets a peer run `task` with these arguments."""
    settings = conf.current()
    now_ms = clock.time_ms()
    envelope = Envelope(
        task=task,
        sender=settings.node,
        receiver=node,
        nonce=secrets.token_hex(NONCE_BYTES),
        issued_ms=now_ms,
        expires_ms=now_ms + settings.envelope_ttl_ms,
        arguments=arguments,
    )
    return seal(envelope, settings.peers[node])


def verify_message(task: str, message: object) -> Envelope:
    """Verify a peer's message for `task` and return its envelope.

    Reports and raises BadSignature if the message is not valid.
    """
    settings = conf.current()
    try:
        sender = sender_of(message)
        if sender not in settings.peers:
            raise BadSignature(
                f"sender {short_repr(sender, 40)} is not listed in COORDINATION['PEERS']."
            )
        assert isinstance(message, dict)
        return unseal(
            message,
            settings.peers[sender],
            task=task,
            receiver=settings.node,
            now_ms=clock.time_ms(),
        )
    except BadSignature as error:
        rejections.report(task, error)
        raise
