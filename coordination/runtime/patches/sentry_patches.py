"""Every monkeypatch that Concord applies to Sentry's SDK, which it never imports itself."""

import sys


def replace_transport() -> None:
    """Replace the transport that a forked child inherited, if the project uses Sentry."""
    get_client = getattr(sys.modules.get("sentry_sdk"), "get_client", None)
    if get_client is not None and get_client().transport is not None:
        client = get_client()
        client.transport = sys.modules["sentry_sdk.transport"].make_transport(client.options)
