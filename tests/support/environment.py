"""What the machine offers to tests: installed programs, and the URLs of the test databases."""

import os
from typing import NoReturn
from urllib.parse import urlsplit

import pytest
from django.conf import settings

from tests.support.plugins.untested import LACK_PREFIX

#: Settings alias → the variable that names its database.
DATABASE_VARIABLES = {"default": "DATABASE_URL", "bank_a": "BANK_A_URL", "bank_b": "BANK_B_URL"}


def missing(what: str) -> NoReturn:
    """Fail in CI, and skip elsewhere, because a service is not installed."""
    if os.environ.get("CI"):
        pytest.fail(f"{what} is needed in CI", pytrace=False)
    pytest.skip(lacks(f"{what} is not installed"))


def lacks(reason: str) -> str:
    """Mark the reason for a skip as a lack of this machine, which "Not tested" then lists."""
    return LACK_PREFIX + reason


def database_urls() -> dict[str, str]:
    """Return the environment variables that point a subprocess at the test databases."""
    found = {}
    for alias, variable in DATABASE_VARIABLES.items():
        url = urlsplit(os.environ.get(variable, os.environ["DATABASE_URL"]))
        found[variable] = url._replace(path=f"/{settings.DATABASES[alias]['NAME']}").geturl()
    return found
