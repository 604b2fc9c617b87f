"""A transaction's page uses only the terms of the features that the transaction uses."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.transactions import Story, in_doubt, observe
from tests.support.dashboard.users import operator

pytestmark = [*MARKS, pytest.mark.cases(ci=0)]
DEFAULT = ("concord.atomic:default", "default")
BILLING = ("concord.atomic:billing", "billing")
JARGON = r"concord\.atomic|register|\bxa\b|pivot|default\s*voted"


def jargon_in(page, story, pattern):
    live(page, f"/transactions/{story.gid}/")
    expect(page.locator("#timeline .lanes")).to_be_visible()
    texts = page.locator("main, #resolve").all_text_contents()
    return re.findall(pattern, " ".join(texts), re.IGNORECASE)


def test_block_has_no_votes(web, open_tab):
    undecided = Story(DEFAULT, BILLING).voted(1)
    committed = Story(DEFAULT, BILLING).voted(1).voted(2)
    committed.decided("committed", reason="every participant voted yes")
    refused = Story(DEFAULT, BILLING).voted(1, "no", reason="disk full")
    refused.decided("aborted", reason="concord.atomic:default voted no: disk full")
    late = Story(DEFAULT, BILLING).voted(2)
    late.decided("aborted", reason="deadline 10 s passed before concord.atomic:default voted")
    stories = (undecided, committed, refused, late.ended("aborted"))
    observe(*stories)
    with open_tab(web, operator()) as page:
        for story in stories:
            assert jargon_in(page, story, f"{JARGON}|vote") == []


def test_participants_with_the_defaults_have_no_register_or_mode(web, open_tab):
    mixed = (DEFAULT, ("warehouse.ship", "bank_a"))
    stories = (in_doubt(), Story(*mixed).voted(1, "no"), Story(*mixed).voted(1).voted(2))
    observe(*stories)
    with open_tab(web, operator()) as page:
        for story in stories:
            assert jargon_in(page, story, JARGON) == []
        looks.picture(page, "transaction-mixed")
