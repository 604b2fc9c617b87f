"""The tag of Concord's system checks, and the decorator that gives them the parsed settings."""

from collections.abc import Callable, Iterator
from functools import update_wrapper
from typing import Any

from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured

from coordination import conf
from coordination.kernel.settings.values import (
    Settings,
)

TAG = "concord"

Check = Callable[[Settings], Iterator[CheckMessage]]


def with_settings(check: Check) -> Callable[..., list[CheckMessage]]:
    """Pass the parsed settings to a check. If they are invalid, skip it: E001 reports that."""

    def run(app_configs: object, **_: Any) -> list[CheckMessage]:
        try:
            settings = conf.current()
        except ImproperlyConfigured:
            return []
        return list(check(settings))

    update_wrapper(run, check)
    # Django requires **kwargs in a check's signature, and `inspect` would follow `__wrapped__`.
    vars(run).pop("__wrapped__")
    return run
