"""`using=` takes a Django database alias where that can only mean one store."""

import pytest

from coordination import counter, lock, optimistic, queue
from coordination.consensus import register
from coordination.exceptions import InvalidArgument

MAIN = {"BACKEND": "database", "USING": "default"}
BANK = {"BACKEND": "database", "USING": "bank_a"}


def configure(settings, **stores):
    settings.COORDINATION = {"NODE": "test", "STORES": stores, "DEFAULT": next(iter(stores))}


@pytest.mark.parametrize(("using", "store"), [("default", "main"), ("bank_a", "bank")])
def test_database_alias_names_the_store_in_that_database(settings, using, store):
    configure(settings, main=MAIN, bank=BANK)

    assert lock("a", using=using).store == counter("a", using=using).store == store
    assert queue("a", using=using).store.alias == optimistic("a", using=using).store == store
    assert register("a", using=using).using == store


def test_default_is_ambiguous_if_another_store_is_the_default(settings):
    configure(settings, bank=BANK, main=MAIN)

    with pytest.raises(InvalidArgument, match="'bank' or 'main'"):
        lock("a", using="default")


def test_store_alias_wins_over_a_database_alias(settings):
    configure(settings, main=MAIN, default=BANK)

    assert lock("a", using="default").store == "default"


def test_database_without_a_store_is_rejected(settings):
    configure(settings, main=MAIN)

    with pytest.raises(InvalidArgument, match="Unknown store 'bank_a'"):
        lock("a", using="bank_a")
