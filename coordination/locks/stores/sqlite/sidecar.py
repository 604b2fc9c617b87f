"""Opens the sidecar, the separate SQLite file that holds a store's locks."""

from functools import partial

from coordination import registry
from coordination.connections.format_stamps import FormatCheck
from coordination.connections.sqlite.sidecar import Sidecar
from coordination.kernel.settings.values import StoreSettings
from coordination.locks.stores.sqlite.lock_state import SCHEMA

APPLICATION = 0x434F4E4C
"""The `PRAGMA application_id` that identifies a file as Concord's lock file: "CONL" in ASCII."""


def sidecar_of(store: StoreSettings) -> Sidecar:
    """Return the separate SQLite file that holds a store's locks, without opening it."""
    return Sidecar(
        store.alias,
        partial(registry.sidecar_path, store),
        SCHEMA,
        application=APPLICATION,
        format_check=FormatCheck(store.alias, database=store.using),
    )
