"""Restarts and flushes Sentry and OpenTelemetry in a forked child, if the project uses them."""

import sys
from typing import Final

from coordination.runtime.patches import sentry_patches

_OPENTELEMETRY_PROVIDERS: Final = {
    "opentelemetry.trace": "get_tracer_provider",
    "opentelemetry.metrics": "get_meter_provider",
    "opentelemetry.logs": "get_logger_provider",
    "opentelemetry._logs": "get_logger_provider",
}


def restart() -> None:
    """Give Sentry its own queue and connections. OpenTelemetry has fork hooks of its own."""
    sentry_patches.replace_transport()


def flush() -> None:
    """Send the buffered events, spans, metrics and logs."""
    if "sentry_sdk" in sys.modules:
        sys.modules["sentry_sdk"].flush()
    for module, name in _OPENTELEMETRY_PROVIDERS.items():
        get_provider = getattr(sys.modules.get(module), name, None)
        if get_provider is not None and hasattr(get_provider(), "force_flush"):
            get_provider().force_flush()
