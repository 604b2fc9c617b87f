"""The overview and the frame as the server renders them and as polls report them."""

import threading

import pytest
from django.test import Client
from django.utils import translation
from django.utils.functional import lazy

from concord_dashboard import panels
from coordination.base.observer.records import Verdict, Violation
from dashboard.format.timestamps import now_ms
from dashboard.overview.background_reads import BackgroundReads
from dashboard.overview.figures import read_figures
from tests.support.dashboard import locks, queues
from tests.support.dashboard.browser.transaction_scenes import verdict
from tests.support.dashboard.freshness import stop_observer
from tests.support.dashboard.locked_tables import locked
from tests.support.dashboard.page_content import navigation_count
from tests.support.dashboard.transactions import in_doubt, observe
from tests.support.dashboard.users import operator, signed_in, viewer
from tests.support.dashboard.workers import tell
from tests.support.health import all_processes_running
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


def figures_of(page):
    (group,) = (group for group in read_figures(now_ms()) if group.page == page)
    return {str(figure.label): figure.value for figure in group.figures}


@pytest.mark.cases(ci=0)
def test_the_page_and_a_poll_report_the_same_problem():
    client = signed_in(viewer())
    with all_processes_running():
        tell("prepare", "bank.prepare", ago_s=60)
        health = client.get("/feed.json").json()["frames"][0]["health"]
        page = client.get("/").text
    (problem,) = health["problems"]

    assert (health["status"], problem["cause"]) == ("down", "prepare_worker_missing")
    assert '<h1 data-health="down">' in page
    assert f"<code>{problem['command']}</code>" in page


@pytest.mark.cases(ci=0)
def test_no_transaction_becomes_in_doubt_after_the_observer_has_stopped():
    observe(in_doubt(ago_s=3600), in_doubt(ago_s=30))
    stop_observer(ago_s=600)
    page = signed_in(viewer()).get("/")

    assert page.context["overview"].doubt.count == navigation_count(page.text, "doubt") == 1
    assert "The data is 10 min" in page.text or "The data is 11 min" in page.text


def test_only_primitives_in_use_have_figures():
    assert read_figures(now_ms()) == ()
    holders, waiters = [locks.held("web-1", 1)], [locks.queued("web-2"), locks.queued("web-3")]
    locks.save(locks.record("a", holders=holders, waiters=waiters), locks.record("b"))

    assert [group.page for group in read_figures(now_ms())] == ["locks"]
    assert figures_of("locks")["Waiters"] == 2


def test_the_rate_of_grants_includes_grants_without_a_row():
    lock = locks.record("a")
    locks.save(lock)
    assert figures_of("locks")["Grants"] == 0
    locks.grant(lock, 1, "web-1", ago_s=12)
    locks.grant(lock, 60, "web-1", ago_s=11, omitted=58)

    assert figures_of("locks")["Grants"] == 2


def test_dead_letters_are_counted_once_and_not_as_ready():
    queues.record("mails", ready=4, dead=2)
    queues.record("mails.dlq", ready=2)
    figures = figures_of("queues")
    assert (figures["Ready"], figures["Dead letters"]) == (4, 2)


@pytest.mark.cases(ci=0)
def test_the_queue_badge_counts_the_queues_that_the_overview_lists():
    for number in range(9):
        queues.record(f"mails-{number}", dead=1)
    with all_processes_running():
        page = signed_in(viewer()).get("/").text
    assert navigation_count(page, "queues") == page.count('data-cause="dead_letters"') == 9


@pytest.mark.cases(ci=0)
def test_a_hanging_panel_shows_as_unknown_and_is_not_called_again():
    release, calls = threading.Event(), []

    def hang():
        calls.append(None)
        release.wait(120)
        return []

    panels.register("hangs", "Hanging panel", hang)
    client = signed_in(viewer())
    try:
        for _ in range(2):
            shown = {panel.key: panel for panel in client.get("/").context["overview"].panels}
            assert shown["hangs"].rows[0].state == "unknown"
    finally:
        release.set()
        panels.unregister("hangs")
    assert len(calls) == 1


@pytest.mark.cases(ci=0)
def test_a_failing_panel_keeps_its_values_but_is_not_green():
    results = [[{"label": "Total", "value": "202", "state": "ok"}]]
    panels.register("once", "Works once", results.pop)
    client = signed_in(viewer())
    try:
        client.get("/")
        page = client.get("/")
    finally:
        panels.unregister("once")

    (row,) = page.context["overview"].panels[-1].rows
    assert (row.value, row.state) == ("202", "unknown")
    assert "last-read" in page.text


@pytest.mark.cases(ci=0)
def test_figures_that_time_out_keep_their_last_values():
    queues.record("mails", ready=4)
    client = signed_in(viewer())
    current = client.get("/").context["overview"]
    with locked("concord_queue_record"):
        outdated = client.get("/").context["overview"]

    assert outdated.figures[0].figures == current.figures[0].figures
    assert current.figures[0].last_read_ms is None
    assert outdated.figures[0].last_read_ms <= current.at_ms
    assert outdated.doubt_last_read_ms <= current.at_ms


def test_a_read_that_is_always_late_gives_its_previous_result():
    reads = BackgroundReads(timeout_s=0)
    permits = threading.Semaphore(0)

    def read():
        return reads.read({"slow": lambda: permits.acquire(timeout=120)})["slow"]

    assert read().value is None
    permits.release()
    until(lambda: read().last_read_ms, "the late result is kept")
    assert read().value is True
    permits.release()


def test_a_background_read_raises_its_error_in_the_caller():
    with pytest.raises(ZeroDivisionError):
        BackgroundReads(timeout_s=60).read({"fails": lambda: 1 / 0})


def test_a_panel_is_translated_for_each_viewer():
    label = lazy(translation.get_language, str)()
    (row,) = panels.PanelSource("key", "Title", lambda: [{"label": label, "value": 1}]).read().rows
    with translation.override("zh-hans"):
        assert (str(row.label), row.value) == ("zh-hans", "1")


def test_a_verdict_is_not_shown_as_violated_after_the_last_acknowledgement():
    verdict(state="VIOLATED", violations=1)
    violation = Violation.objects.create(
        verdict="atomicity", gid="bank-1", branch_seq=1, kind="heuristic", sentence="x", evidence={}
    )
    form = {"violations": violation.pk, "reason": "repaired, ticket 3390"}
    page = signed_in(operator()).post("/verdicts/atomicity/acknowledge", form, follow=True)

    assert Verdict.objects.get().state == "VIOLATED"
    assert (page.context["state"], page.context["record"].violations) == ("CHECKING", 0)


def test_the_language_switch_needs_the_locale_middleware(settings):
    assert 'name="language" value="zh-hans"' in Client().get("/login/").text
    settings.MIDDLEWARE = [each for each in settings.MIDDLEWARE if "Locale" not in each]
    assert 'name="language"' not in Client().get("/login/").text


def test_the_language_switch_redirects_only_within_the_site():
    response = Client().post("/language", {"language": "zh-hans", "next": "//example.invalid/"})
    assert (response["Location"], response.cookies["django_language"].value) == ("/", "zh-hans")
