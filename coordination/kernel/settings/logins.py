"""Validates the USERNAME and PASSWORD in a store's OPTIONS."""

import re
from collections.abc import Mapping

from coordination.kernel.settings.validators import SettingsError


def login_part(options: Mapping[str, object], key: str, where: str) -> str:
    """Validate and return a store's USERNAME or PASSWORD option, or "" if it is not set.

    The value is returned unchanged, and error messages never include it.
    """
    value = options.get(key, "")
    if not isinstance(value, str):
        raise SettingsError(f"{where}[{key!r}] must be a str, not a {type(value).__name__}.")
    if re.search("[\ud800-\udfff]", value):
        raise SettingsError(f"{where}[{key!r}] is not valid UTF-8. Correct its encoding.")
    return value
