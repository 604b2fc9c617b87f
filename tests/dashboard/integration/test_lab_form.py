"""The lab's form keeps a side's faults exactly while they fit its setup."""

import re
from html import unescape

import pytest

from tests.support.dashboard.users import signed_in, viewer

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.cases(ci=0)]

SEEDED = "left=2pc&right=paxos&seed=77&world=seed"


def submit(page, **changes):
    """Send the page's form as a browser would."""
    (form,) = re.findall(r'<form class="lookup lab".*?</form>', page.text, re.DOTALL)
    inputs = re.findall(r'<input [^>]*?name="(.*?)"[^>]*? value="(.*?)"', form)
    fields = [(name, unescape(value)) for name, value in inputs]
    for name, options in re.findall(r'<select name="(\w+)"(.*?)</select>', form, re.DOTALL):
        fields += [(name, value) for value in re.findall(r'value="([^"]*)" selected', options)]
    kept = [field for field in fields if field[0] not in changes]
    return page.client.get("/lab/", [*kept, *changes.items()])


def faults(page):
    assert page.context["errors"] == []
    return [side.fault_params for side in page.context["sides"]]


def test_running_a_counterexample_again_keeps_its_faults():
    client = signed_in(viewer())
    seeded = client.get(f"/lab/?{SEEDED}")
    one = faults(seeded)[0][0]
    query = {"left": "2pc", "right": "paxos", "seed": 77, "world": "drawn"}
    shrunk = client.get("/lab/", query | {"left-fault": one, "right-fault": ""})

    assert faults(submit(shrunk)) == [(one,), ()]
    assert faults(submit(shrunk, seed="78")) == faults(client.get(f"/lab/?{SEEDED}&seed=78"))


def test_another_setup_drops_the_faults_of_the_old_one():
    client = signed_in(viewer())
    assert faults(submit(client.get(f"/lab/?{SEEDED}"), fault="")) == [(), ()]

    own = client.get("/lab/?left=3pc-classic&right=2pc&left-fault=message-lost,1")
    assert faults(submit(own, fault="partition", right="saga")) == faults(own)
    assert faults(submit(own, left="saga")) == [(), ()]
