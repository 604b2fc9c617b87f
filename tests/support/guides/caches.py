"""Checks for the caches guide."""

from django.db import transaction

from tests.support.waiting import until


def check_invalidation(price_of, set_price):
    assert price_of(7) == 10
    with transaction.atomic():
        set_price(7, 99)
        assert price_of(7) == 99
        transaction.set_rollback(True)
    assert price_of(7) == 10

    set_price(7, 11)

    assert price_of(7) == 11


def check_direct_change(products, model, rename_product):
    model.objects.filter(pk=7).update(price=13)
    assert products.get("product:7")["price"] == 12
    rename_product(7, "green tea")
    assert products.get("product:7") == {"name": "green tea", "price": 13}

    products.delete_row("product:7")
    assert products.flush()
    assert not model.objects.exists()


def check_writer_becomes_owner(carts):
    def write_takes_the_key():
        carts.set("cart:7", ["tea"])
        return carts.owner("cart:7") == carts.node

    until(write_takes_the_key, "the writer owns the key")
