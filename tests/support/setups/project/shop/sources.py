"""The source of the write-back cache."""

from coordination.caches import ModelSource


class Entries(ModelSource):
    model = "shop.Entry"
    key = "entry:{id}"
    fields = "note"
