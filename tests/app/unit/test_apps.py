"""Platform checks that run when the app is imported."""

import importlib
import select

import pytest
from django.core.exceptions import ImproperlyConfigured

from coordination import apps


def test_missing_poll_names_the_supported_celery_pools(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(select, "poll")
    with pytest.raises(ImproperlyConfigured, match="prefork, threads, solo or gevent"):
        importlib.reload(apps)
