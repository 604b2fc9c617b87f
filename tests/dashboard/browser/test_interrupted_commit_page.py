"""The page of a commit shows its interruption, and no time that was not recorded."""

import pytest
from playwright.sync_api import expect

from coordination.base.observer.records import Violation
from coordination.runtime.process_identity import identity
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.deciding import recovery
from coordination.transactions.deciding.importing import import_all
from tests.support.dashboard.browser import looks
from tests.support.dashboard.browser.pages import MARKS, live
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import viewer
from tests.support.transactions.block.abandoned_commits import pay
from tests.support.transactions.block.writes import elsewhere
from tests.support.waiting import pass_time

pytestmark = [*MARKS, pytest.mark.usefixtures("ledgers"), pytest.mark.cases(ci=0)]


def ordinary_and_recovered():
    ordinary = pay()
    with pytest.MonkeyPatch.context() as patch:  # a process that runs Playwright cannot fork
        patch.setattr(DecidedCommit, "_apply", lambda _: None)
        patch.setattr(DecidedCommit, "defer", lambda *_: None)
        recovered = pay()
    pass_time(1.1)
    recovery.recover_database("bank_b", min_age_s=0)
    import_all()
    return ordinary, recovered


def test_page_tells_a_recovered_commit_from_an_ordinary_and_a_violated_one(web, open_tab):
    ordinary, recovered = elsewhere(ordinary_and_recovered)
    observe()
    with open_tab(web, viewer()) as page:
        live(page, f"/transactions/{recovered}/")
        note = page.locator("#sentence")
        expect(note).to_contain_text(f"Its caller, process {identity()}, crashed")
        expect(note).to_contain_text("bank_b stayed uncommitted for")
        expect(page.locator("main")).not_to_contain_text("not recorded")
        looks.take(page, "commit-recovered")

        live(page, f"/transactions/{ordinary}/")
        expect(page.locator("#facts")).to_contain_text("at least")
        expect(page.locator("#branches tr", has_text="bank_b")).to_contain_text("not recorded")
        expect(page.locator("#log li", has_text="not recorded")).to_have_count(2)
        looks.take(page, "commit-ordinary")

        live(page, "/transactions/")
        expect(page.locator("tbody tr", has_text="≥")).to_have_count(1)
        looks.picture(page, "commit-durations")

        sentence = "committed, but bank_b shows nothing instead of its witness"
        Violation.objects.create(verdict="atomicity", gid=ordinary, sentence=sentence)
        live(page, f"/transactions/{ordinary}/")
        expect(note).to_contain_text("The audit found a violation")
        expect(page.locator("#pill")).to_have_text("Atomicity violated")
        looks.picture(page, "commit-violated")
