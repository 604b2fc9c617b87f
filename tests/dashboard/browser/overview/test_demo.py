"""Within two minutes of `make up`, the dashboard shows each feature, and the demo is healthy."""

import pytest
from playwright.sync_api import expect

from tests.support.deadlines import within
from tests.support.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.alone, pytest.mark.timeout(400)]

WITHIN_S = 120
# address → a text that appears there once the demo has staged its scene
SCENES = {
    "/task-results/?q=status:retrying": "fetch_credit_score",
    "/task-results/?q=status:successful INV-1001": "send_receipt",
    "/task-results/?q=status:scheduled": "send_reminder",
    "/task-results/?q=status:cancelled": "send_reminder",
    "/task-results/?q=status:failed bob@example.com": "print_contract",
    "/caches/": "write-back",
    "/rings/": "bank.tellers",
    "/transactions/?q=name:bank.loan state:aborted": "credit score",
    "/waits/": "auditor-",
    "/locks/redis/lock/interest-rate": "bank.InterestRate",
    "/transactions/?q=name:bank.card state:in_doubt": "bank.card.register",
    "/transactions/?q=name:bank.card state:committed": "2 of 2",
}
KILLS = {
    "Kill between the two commits": "Concord finished the commit",
    "Kill before the first commit": "Concord rolled the transfer back",
}


def test_demo_shows_every_scene_and_stays_healthy(up, browser):
    page = browser.new_page(base_url=f"http://127.0.0.1:{up.port}")
    page.goto("/login/")
    page.fill("[name=username]", "demo")
    page.fill("[name=password]", "seen-by-the-test")
    page.keyboard.press("Enter")
    page.wait_for_url("/")

    with within(WITHIN_S):
        for address, text in SCENES.items():

            def is_shown(address=address, text=text):
                return text in page.request.get(address).text()

            until(is_shown, f"{address} shows {text}", within_s=WITHIN_S)

    page.set_viewport_size({"width": 1440, "height": 900})
    expect(page.locator("#panels dd").first).to_be_in_viewport()
    assert page.evaluate("document.documentElement.scrollHeight") <= 1_800

    for button, text in KILLS.items():
        page.get_by_role("button", name=button).click()
        expect(page.locator("#drill")).to_contain_text(text, timeout=60_000)

    page.get_by_role("button", name="Leave a lock stuck").click()
    with page.expect_popup() as popup:
        page.get_by_role("link", name="Release it in the admin").click()
    admin = popup.value
    admin.get_by_role("button", name="Force release").click()
    admin.fill("[name=reason]", "The job hangs")
    admin.keyboard.press("Enter")
    expect(page.locator("#stuck-lock")).to_contain_text("rejected its stale", timeout=60_000)

    page.get_by_role("button", name="Make the broker lose data").click()
    expect(page.locator("#emptied-queue")).to_contain_text("has 20 of 20 points", timeout=90_000)

    page.get_by_role("button", name="Make a task fail").click()
    with page.expect_popup(timeout=60_000) as popup:
        page.get_by_role("link", name="Open the task, and send it again").click(timeout=60_000)
    task = popup.value
    task.wait_for_load_state()  # its script handles the button
    expect(task.locator("#failures")).to_contain_text("has no loyalty card")
    task.get_by_role("button", name="Send again").click()
    task.fill("dialog[open] [name=reason]", "The card exists now")
    task.get_by_role("button", name="Send 1 task again").click()
    expect(page.locator("#failed-task")).to_contain_text("has 100 points", timeout=60_000)

    expect(page.locator("h1")).to_have_attribute("data-health", "ok")
    assert page.request.get("/incidents/?format=json").json()["rows"] == []
