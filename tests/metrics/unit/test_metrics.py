"""The alerts and the docs name exactly the metrics that are exported."""

import re
from pathlib import Path

from coordination.health.types import Health, HealthStatus
from coordination.metrics.definitions import families
from coordination.metrics.queries import (
    MetricsSnapshot,
    UnfinishedTransactionMetrics,
)
from tests.support.metrics_snapshot import BUSY

DOCS = Path(__file__).resolve().parents[3] / "docs"
SAMPLES = {sample.name for family in families(BUSY) for sample in family.samples}


def test_alerts_use_only_exported_metrics() -> None:
    expressions = re.findall(r"expr: (.*)", (DOCS / "alerts.yml").read_text())
    used = {name for each in expressions for name in re.findall(r"concord_\w+", each)}
    assert (len(expressions), len(used)) == (16, 14)
    assert used <= SAMPLES


def test_the_documentation_names_every_metric() -> None:
    page = (DOCS / "operations/telemetry.md").read_text()
    (section,) = re.findall(r"^## Metrics$(.*?)^## ", page, re.MULTILINE | re.DOTALL)
    rows = re.findall(r"^\| (`.*?`) \|", section, re.MULTILINE)
    named = set()
    for row in rows:
        first, *others = re.findall(r"`(.*?)`", row)
        named |= {first, *(each for each in others if not each.startswith("…"))}
        ends = [each.removeprefix("…") for each in others if each.startswith("…")]
        named |= {name for name in SAMPLES for end in ends if name.endswith(end)}
    exported = {re.sub("_(bucket|count|sum)$", "", name) for name in SAMPLES}
    assert exported == named


def test_histogram_buckets_are_cumulative() -> None:
    ended = {"ended": 9, "window_10ms": 3, "window_1s": 2, "window_longer": 1}
    ended["window_ms_sum"] = 12_500
    totals = {f"transactions:{name}": value for name, value in ended.items()}
    idle = MetricsSnapshot(
        health=Health(status=HealthStatus.OK),
        totals=totals,
        unfinished=UnfinishedTransactionMetrics(0, None, 0, None, 0, None),
        silent_s=None,
        verdicts=(),
        locks=(),
        queues=(),
        caches=(),
        workers=None,
    )
    applying = next(f for f in families(idle) if f.name == "concord_transaction_applying_seconds")
    reached = [sample.value for sample in applying.samples if "le" in sample.labels]
    assert reached == [3, 3, 5, 5, 6]
    assert applying.samples[-1].value == 12.5
