"""The marks, types and helpers that all browser tests share."""

from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest
from playwright.sync_api import Page, expect

OpenTab = Callable[..., AbstractContextManager[Page]]
UNSAFE_NAMES = (
    "order:7",
    "a/b/c",
    "a//b",
    "../x",
    ".",
    "100%",
    "q?x#y",
    "ö:ß",
    "a&b=c",
    "it's",
    "x/",
    "my file [1] 2",
)
MARKS = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.usefixtures("settled"),
]


def live(page: Page, address: str | None = None) -> None:
    """Open `address` if given, and wait until the page's socket is connected."""
    if address is not None:
        page.goto(address)
    expect(page.locator("html[data-feed=live] #live[data-transport=socket]")).to_be_attached()
