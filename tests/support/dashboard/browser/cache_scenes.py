"""Cache records in every state, for appearance tests and screenshots."""

from coordination.caches.observe.records import CacheRecord
from tests.support.dashboard.caches import ago, figures, process, record
from tests.support.dashboard.transactions import many, observe


def balance() -> dict[str, float]:
    """Return the journal counts of a write-back cache."""
    places = {"acknowledged": 48_211, "database": 48_165, "journal": 44, "dead": 2, "missing": 0}
    return {**places, "oldest_s": 0.8}


def every_state() -> CacheRecord:
    """Create caches in every state, and return one that three processes read."""
    observe(*many(20))
    several = dict(
        [
            process("web-1:4711"),
            process("web-2:4712", hits=21_400, copies=390, bound_us=98_000),
            process("worker-1:88", hits=310, fetched=44, copies=12, bytes=4_100, stale_us=0),
        ]
    )
    rates = record("rates", processes=several)
    figures(rates)
    catalog = record("catalog", policy="write-back", max_staleness_ms=1_000, journal=balance())
    figures(catalog, hits=22_000, bound_us=510_000, stale_us=90)
    figures(
        record("sessions", heard_at=ago(3)),
        hits=900,
        fetched=240,
        stale_us=160_000,
        bound_us=245_000,
    )
    figures(record("stock", gap_at=ago(20), gaps=1), hits=300)
    record("reports", heard_at=ago(4_000), processes={})
    late = (
        "web-2:4712 read :1:eur as it was 1.40 s before, and was told that it is no older than "
        "96.1 ms: news of it never came"
    )
    figures(record("prices", disputed=late, above=1), stale_us=1_400)
    record("archive", seen_at=ago(300), heard_at=ago(300), processes={})
    return rates
