"""The Grafana dashboard uses only metrics, labels and label values that are exported."""

import json
import re
from pathlib import Path

import pytest

from coordination.metrics.definitions import families
from tests.support.metrics_snapshot import BUSY

PATH = Path(__file__).resolve().parents[3] / "deploy/grafana-dashboard.json"
TARGETS = [
    target
    for panel in json.loads(PATH.read_text())["panels"]
    for target in panel.get("targets", ())
]
SAMPLES = [sample for family in families(BUSY) for sample in family.samples]


def test_every_metric_is_on_the_dashboard_and_no_other():
    assert set(re.findall(r"concord_\w+", PATH.read_text())) == {
        sample.name for sample in SAMPLES
    } - {
        "concord_transactions_unfinished_oldest_seconds",
        "concord_transaction_applying_seconds_count",
        "concord_transaction_applying_seconds_sum",
    }


@pytest.mark.parametrize("target", TARGETS, ids=lambda target: target["legendFormat"])
def test_labels_of_a_query_are_exported(target):
    groups = [set(each.split(", ")) for each in re.findall(r"by \((.*?)\)", target["expr"])]
    for name, selector in re.findall(r"(concord_\w+)\{(.*?)\}", target["expr"]):
        series = [sample.labels for sample in SAMPLES if sample.name == name]
        assert set().union(*groups) <= set(series[0])
        for label, pattern in re.findall(r'(\w+)=~"(.*?)"', selector):
            for choice in [pattern] if "(" in pattern else pattern.split("|"):
                assert any(re.fullmatch(choice, labels[label]) for labels in series)
    assert set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"])) <= (groups or [set()])[0]
