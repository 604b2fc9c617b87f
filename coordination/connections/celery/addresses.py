"""A short name for a Celery broker, which leaves out the credentials and the client's options."""

from hashlib import blake2b
from typing import Any, Final

from kombu.utils.url import parse_url

from coordination.runtime import testmode

_LOOPBACK: Final = ("", "localhost", "127.0.0.1", "::1")
_NAMESPACES: Final = ("global_keyprefix", "queue_name_prefix", "region")
"""The transport options that separate two sets of queues on one server."""

_addresses: Final[dict[tuple[str, ...], str]] = {}


def settings_key(app: Any, *, reading: bool = False) -> tuple[str, ...]:
    """Return the settings that choose an app's broker, as a key.

    Reading them from Celery costs as much as a publish. Outside tests, they are therefore read
    again only after `app.conf` was changed. Celery's own pool never reads them again.
    """
    conf = app.conf
    cached = vars(conf).setdefault("_concord_settings_keys", {})
    key: tuple[str, ...]
    changes, key = cached.get(reading, (None, ()))
    if changes is None or changes != conf.changes or testmode.active():
        url = conf.broker_read_url if reading else conf.broker_write_url
        key = tuple(map(repr, (reading, url, conf.broker_transport, conf.broker_transport_options)))
        cached[reading] = (dict(app.conf.changes), key)
    return key


def of_app(app: Any) -> str:
    """Return the address of the broker to which an app publishes. Does no I/O."""
    key = settings_key(app)
    if key not in _addresses:
        _addresses[key] = of_connection(app.connection_for_write())
    return _addresses[key]


def of_connection(connection: Any) -> str:
    """Return 32 hexadecimal digits that are the same for all connections to these queues."""
    transport, options = connection.get_transport_cls(), connection.transport_options
    own = {"hostname": connection.hostname, "port": connection.port}
    servers = sorted(
        {_server(each, transport) for each in [*map(parse_url, connection.alt)] or [own]}
    )
    space = str(connection.virtual_host or "").strip("/")
    if transport.driver_type == "redis":
        space = space or "0"
    # A site may replace its sentinels, or list them differently on each machine.
    where = options.get("master_name") or servers
    parts = [
        transport.driver_type,
        where,
        space,
        *(options.get(name) or "" for name in _NAMESPACES),
    ]
    return blake2b(repr(parts).encode(), digest_size=16).hexdigest()


def _server(parts: dict[str, Any], transport: Any) -> str:
    host = str(parts["hostname"] or "").lower()
    return f"{'localhost' if host in _LOOPBACK else host}:{parts['port'] or transport.default_port}"
