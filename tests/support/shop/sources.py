"""Sources for the write-back caches of tests."""

from collections.abc import Mapping, Sequence
from typing import Any

from coordination.caches import ModelSource


class Products(ModelSource):
    """Caches each product as a dict of its fields."""

    model = "shop.Product"
    key = "product:{id}"
    fields = ("name", "price", "stock", "labels", "maker_id")


class Stocks(ModelSource):
    """Caches a single numeric field of each row."""

    model = "shop.Product"
    key = "stock:{id}"
    fields = "stock"


class Offers(ModelSource):
    """Versioned rows, which other writers also change."""

    model = "shop.Offer"
    key = "offer:{id}"
    fields = ("price", "version")


class Misspelt(ModelSource):
    """Names a field that the model does not have."""

    model = "shop.Product"
    key = "product:{id}"
    fields = ("prise",)


class Sink:
    """Accepts every write and has no `load` or `delete`, so the cache is an ordinary one."""

    def store(self, batch: Mapping[str, Any]) -> None:
        """Discard the values."""


class DeletingSink(Sink):
    """Also accepts the deletion of rows."""

    def delete(self, batch: Sequence[str]) -> None:
        """Do nothing."""
