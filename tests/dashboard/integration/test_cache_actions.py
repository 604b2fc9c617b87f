"""Cache actions require a permission and a reason, and are recorded."""

from collections.abc import Sequence
from http import HTTPStatus

import pytest
from django.core.cache import caches
from django.test import Client
from pytest_django import Settings

from coordination.base.observer.observer import Observer
from coordination.base.observer.tables import Event
from coordination.caches import operations
from coordination.caches.backends.coherent import CoherentCache
from coordination.exceptions import InvalidArgument
from coordination.management.subcommands.observe import make_committer
from tests.support.caches import audit
from tests.support.caches.audit import entry, read_copies
from tests.support.dashboard.caches import cache_operator, record
from tests.support.dashboard.users import make_user, signed_in
from tests.support.observing.observer_steps import whole_share

rates = audit.rates

pytestmark = pytest.mark.django_db(transaction=True)

REASON = "the feed sent wrong rates, OPS-4410"
ADDRESS = "/cache-invalidated/rates"


def said(client: Client, **fields: str) -> str:
    form = {"key": "eur", "reason": REASON, **fields}
    return client.post(ADDRESS, form, follow=True).content.decode()


@pytest.mark.cases(ci=0)
def test_invalidating_requires_post_a_permission_and_a_reason(rates: CoherentCache) -> None:
    record("rates")
    rates.set("eur", 1.08)
    reader = signed_in(make_user("vera", "view_transactionrecord"))
    assert reader.get(ADDRESS).status_code == HTTPStatus.METHOD_NOT_ALLOWED
    assert reader.post(ADDRESS, {"key": "eur", "reason": REASON}).status_code == 403
    page = reader.get("/caches/rates/").content.decode()
    assert "You need the permission coordination.invalidate_cache" in page
    assert 'id="invalidate-submit"' not in page
    client = signed_in(cache_operator())
    assert "10 to 500 characters" in said(client, reason="short")
    assert "1 to 500 characters" in said(client, key="")
    assert rates.get("eur") == 1.08
    assert not Event.objects.filter(object="cache").exists()


@pytest.mark.cases(ci=0)
def test_invalidating_clears_every_tier_and_is_recorded(rates: CoherentCache) -> None:
    record("rates")
    rates.set_many({"eur": 1.08, "eur:old": 1.02, "gbp": 0.79, "e*": 1})
    read_copies(rates, "eur")
    client = signed_in(cache_operator())
    assert "1 value removed from every tier." in said(client)
    assert rates.get("eur") is None
    assert "Redis had no such value." in said(client)
    assert "2 values removed" in said(client, key="e", all_below="1")
    assert rates.get_many(["eur:old", "gbp", "e*"]) == {"gbp": 0.79}
    while Observer(make_committer(), whole_share()).step():
        pass
    events = Event.objects.filter(object="cache", seq__isnull=False).order_by("id")
    done = events.values_list("actor", "kind", "name", "data__reason")
    assert list(done) == [("cleo", "cache.invalidated", "rates", REASON)] * 3


class DictSource(dict[str, int]):
    """The backing source of a write-back cache."""

    def load(self, keys: Sequence[str]) -> dict[str, int]:
        return {key: self[key] for key in keys if key in self}

    store = dict.update

    def delete(self, keys: Sequence[str]) -> None:
        raise AssertionError(keys)


def test_invalidating_a_write_back_cache_leaves_its_source_unchanged(settings: Settings) -> None:
    backend = "coordination.caches.WriteBackCache"
    source = DictSource(a=1)
    options = {"SOURCE": source, "DURABILITY": "memory"}
    settings.CACHES = {"stock": entry(BACKEND=backend, OPTIONS=options)}
    stock = caches["stock"]
    assert isinstance(stock, CoherentCache)
    assert stock.get("a") == 1
    source["a"] = 2
    assert stock.get("a") == 1
    done = operations.invalidate("stock", "a", actor="ada", reason=REASON)
    assert (done.values, stock.get("a")) == (1, 2)
    stock.tiers.close()


def test_a_prefix_is_not_treated_as_a_glob(rates: CoherentCache) -> None:
    rates.set_many({"a1": 1, "a*": 2, "[a]": 3, "a?b": 4})

    def removed(beginning: str) -> int:
        done = operations.invalidate("rates", beginning, all_below=True, actor="ada", reason=REASON)
        assert done.is_complete
        return done.values

    assert [removed(beginning) for beginning in ("a*", "[a", "a?", "a")] == [1, 1, 1, 1]


def test_invalidating_an_unknown_cache_lists_the_valid_aliases(rates: CoherentCache) -> None:
    with pytest.raises(InvalidArgument, match="rates"):
        operations.invalidate("rate", "eur", actor="ada", reason=REASON)
