"""Each report is counted once, relative to the previous report of its process."""

from typing import Any

from coordination.caches.core.staleness_check import diff_reports, format_duration


def report(number: int, **words: Any) -> dict[str, Any]:
    figures = dict.fromkeys(
        (
            "hits",
            "fetched",
            "absent",
            "gaps",
            "above",
            "compared",
            "stale_us",
            "error_us",
            "bound_us",
            "lag_us",
        ),
        0,
    )
    return {"number": number, "witnesses": [], **figures, **words}


def witness(number: int, **words: Any) -> dict[str, Any]:
    told = {"key": ":1:rates", "read": 7, "newest": 9, "read_at_us": 5_600_000}
    more = {"written_at_us": 5_000_000, "bound_us": 100_000, "error_us": 90, "asked": False}
    return {"number": number, **told, **more, **words}


def test_unchanged_report_adds_nothing() -> None:
    same = {"web:1": report(4, hits=90, above=1, witnesses=[witness(1)])}
    counted = diff_reports(same, same)
    assert not counted.is_updated
    assert counted.increases["hits"] == 0
    assert not counted.findings


def test_only_the_increase_since_the_previous_report_counts() -> None:
    known = {"web:1": report(4, hits=90, fetched=3)}
    fresh = {
        "web:1": report(5, hits=100, fetched=4, stale_us=40, error_us=9, bound_us=60_000),
        "web:2": report(1, hits=7, stale_us=90, error_us=5, bound_us=1_000),
    }
    counted = diff_reports(known, fresh)
    assert (counted.increases["hits"], counted.increases["fetched"]) == (17, 1)
    assert (counted.maxima["stale_us"], counted.maxima["error_us"]) == (90, 5)
    assert counted.maxima["bound_us"] == 60_000


def test_each_new_violation_is_one_finding_with_evidence() -> None:
    known = {"web:1": report(4, above=1, witnesses=[witness(1)])}
    both = [witness(1), witness(2, asked=True)]
    (finding,) = diff_reports(known, {"web:1": report(5, above=2, witnesses=both)}).findings
    assert finding.summary == (
        "web:1 read :1:rates 600.0 ms after it changed, which exceeds the staleness bound of "
        "100.0 ms: the change notification never arrived"
    )
    assert finding.evidence["process"] == "web:1"
    assert (finding.evidence["read"], finding.evidence["newest"]) == (7, 9)


def test_durations_use_a_fitting_unit() -> None:
    assert [format_duration(410), format_duration(999_940), format_duration(1_250_000)] == [
        "0.4 ms",
        "999.9 ms",
        "1.25 s",
    ]
