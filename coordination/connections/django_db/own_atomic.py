"""Marks the transactions of Concord's own code, to which ATOMIC_DATABASES does not apply."""

from django.db import transaction


class OwnAtomic(transaction.Atomic):
    """An `atomic()` that never begins a block. Inside one, it is a savepoint like any other."""

    def __init__(self, using: str, *, durable: bool = False) -> None:
        super().__init__(using, savepoint=True, durable=durable)
