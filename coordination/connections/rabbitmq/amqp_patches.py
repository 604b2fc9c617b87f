"""Every monkeypatch that Concord applies to py-amqp."""

from typing import Any

from amqp.method_framing import frame_writer


def redirect_frames(connection: Any, transport: Any) -> None:
    """Make one of Concord's own connections pass its outgoing frames to `transport.write()`.

    py-amqp's transport blocks until the socket has accepted each frame.
    """
    connection.frame_writer = frame_writer(connection, transport)
