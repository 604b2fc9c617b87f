"""The reply to each statement and each publish is lost in turn, for each kind of task."""

from collections import Counter
from contextlib import suppress
from itertools import product

import pytest

from tests.support.celery_outbox.grid import ENDINGS, KINDS, GridSite, undisturbed
from tests.support.celery_outbox.reply_losses import ReplyLosses
from tests.support.celery_outbox.site import celery_site

REQUESTS = {
    "writes": r"^PUBLISH|^COMMIT|concord_celery_save|starts = |payload = (NULL|CASE)",
    "all": r"^PUBLISH|^COMMIT|^BEGIN|concord_celery_(message|save)|concord_inbox",
}
CASES = [
    pytest.param(
        "redis", "writes", "transaction", "plain", "return", marks=pytest.mark.cases(quick="all")
    ),
    *(("redis", "all", "transaction", *each) for each in product(KINDS, ENDINGS)),
    *(("redis", "all", way, "plain", "return") for way in ("autocommit", "sweeper", "vanished")),
    *(
        pytest.param("rabbitmq", "writes", "transaction", kind, "retry", marks=pytest.mark.soak)
        for kind in KINDS
    ),
]


@pytest.fixture(scope="module")
def lossy(request, servers):
    """Return a site whose processes reach the servers through proxies, and those proxies."""
    losses = ReplyLosses()
    with celery_site(request, request.param) as site:
        site.has_failpoints = True
        port = losses.database_port(site.database()["default"]["PORT"])
        databases = site.database(HOST="127.0.0.1", PORT=port, OPTIONS={"sslmode": "disable"})
        url = losses.broker_url(site.broker.url)
        yield GridSite(site, DATABASES=databases, CELERY_BROKER_URL=url), losses
    losses.close()


@pytest.mark.guarantee(name="celery-outbox")
@pytest.mark.cases(ci=1)
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("lossy", "requests", "way", "kind", "then"), CASES, indirect=["lossy"])
def test_lost_reply_loses_and_doubles_nothing(lossy, requests, way, kind, then):
    grid, losses = lossy
    losses.begin(REQUESTS[requests])
    has_lost = True

    while has_lost:
        key = grid.new_key()
        losses.arm()
        is_sent = send(grid, way, kind, key, then)
        states = grid.settled(key)
        has_lost = losses.disarm()

        expected = undisturbed(kind, then) if is_sent else ([], Counter())
        work = grid.work(key)
        if kind == "once":  # which starts again if its transaction was cut off
            work = Counter({name: min(n, 1) if "starts" in name else n for name, n in work.items()})
        assert (states, work) == expected, losses.lost[-1:]

    lost = [text for text, _ in losses.lost]
    for request in ("PUBLISH", "concord_celery_save", "starts = ", "payload = "):
        assert any(request in text for text in lost), lost


def send(grid, way, kind, key, then):
    """Send a step in that way, and return whether it has to run."""
    site = grid.site
    if way == "autocommit":
        return bool(site.call(f"steps[{kind!r}].apply_async([{key!r}, {then!r}], task_id={key!r})"))
    if way == "sweeper":
        site.arm("caller", "celery.committed", action="raise")
    if way == "vanished":
        site.call("app.control.cancel_consumer('celery', reply=True, limit=1, timeout=60)")
    with suppress(ChildProcessError):
        site.call(f"order({kind!r}, {key!r}, {then!r})")
    if way == "vanished":
        site.broker.flush(["celery"])
        site.call("app.control.add_consumer('celery', reply=True, limit=1, timeout=60)")
    return bool(site.effects(f"{key} order"))
