"""A task's progress, error, policy and attempts on its pages."""

import re
from html import unescape

import pytest

from coordination.django_tasks.errors import TaskCancelled
from coordination.django_tasks.row_encryption import converted, with_current_key
from coordination.django_tasks.tables import TaskRow
from tests.support.dashboard.shown_tasks import reindex
from tests.support.dashboard.task_results import store_tasks
from tests.support.dashboard.users import make_user, signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.queues.encryption import use_keys

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("database"),
]


@pytest.fixture
def client():
    return signed_in(viewer())


def text_of(page, element_id):
    """Return the words from an element's start to the end of its section."""
    markup = page.text.partition(f'id="{element_id}"')[2].partition("</section>")[0]
    return " ".join(unescape(re.sub(r"<[^>]*>", " ", f"<{markup}")).split())


def error(path, traceback):
    return {"exception_class_path": path, "traceback": traceback}


def polled(client, task_id):
    return client.get("/feed.json", {"topic": f"task:{task_id}"}).json()["frames"][1]


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize(
    ("done", "total", "amount", "bar"),
    [
        (1200, None, "1,200 done", "<progress aria-label"),
        (0, 10, "0 of 10", 'value="0"'),
        (0.29, 1.0, "0.29 of 1", 'value="29"'),
        (999, 1000, "999 of 1,000", 'value="99"'),
        (0, 0, "0 of 0", 'value="100"'),
        (12, 10, "12 of 10", 'value="100"'),
    ],
)
def test_list_and_page_show_the_progress(client, done, total, amount, bar):
    (task_id,) = store_tasks("running", 1, progress={"done": done, "total": total, "note": ""})
    for url in "/task-results/", f"/task-results/{task_id}/":
        page = client.get(url).text
        assert f">{amount}<" in page
        assert bar in page


def test_note_is_escaped_and_masked_until_it_is_revealed(client):
    report = {"done": 1, "total": 2, "note": "<b>login</b> password=hunter2"}
    (task_id,) = store_tasks("running", 1, progress=report)
    for url in "/task-results/", f"/task-results/{task_id}/":
        page = client.get(url).text
        assert "&lt;b&gt;login&lt;/b&gt; password=[redacted]" in page
        assert "hunter2" not in page
    assert polled(client, task_id)["agg"]["progress"]["note"].endswith("password=[redacted]")

    revealer = signed_in(make_user("rita", "view_dashboard", "view_payload"))
    form = {"name": task_id, "reason": "the import is stuck"}
    assert "hunter2" in revealer.post("/reveal/task", form).text


@pytest.mark.cases(ci=0)
def test_encrypted_note_is_only_on_the_tasks_page(client, settings):
    use_keys(settings, "first")
    (task_id,) = store_tasks("running", 1)
    row = TaskRow(id=task_id, progress={"done": 1, "total": 2, "note": "mailing ann"})
    TaskRow.objects.update(progress=converted(row, "progress", with_current_key))

    listed = client.get("/task-results/").text
    assert "1 of 2" in listed
    assert "mailing ann" not in listed
    assert "mailing ann" in client.get(f"/task-results/{task_id}/").text
    assert polled(client, task_id)["agg"]["progress"]["note"] == "mailing ann"


@pytest.mark.cases(ci=0)
def test_feed_has_no_row_for_an_unknown_task(client):
    assert polled(client, "gone")["rows"] == []


@pytest.mark.cases(ci=0)
@pytest.mark.parametrize("state", ["failed", "retrying"])
def test_heading_has_the_masked_message(client, state):
    errors = [error("urllib.error.HTTPError", "urllib.error.HTTPError: <503> token=abc")]
    (task_id,) = store_tasks(state, 1, errors=errors)
    page = client.get(f"/task-results/{task_id}/")
    assert 'class="task-reason mono">HTTPError: &lt;503&gt; token=[redacted]<' in page.text
    assert "token=abc" not in page.text


@pytest.mark.cases(ci=0)
def test_policy_marks_the_options_of_the_task(client, name):
    result = reindex.using(queue_name=name).enqueue(7)
    assert (
        "Attempt limit 10 own option Retry delay 30.0 s, doubling up to 32 min 0 s own option "
        "Retried errors ConnectionError own option Time limit No limit "
        "Unique key index:{pk} own option"
    ) in text_of(client.get(f"/task-results/{result.id}/"), "policy")


@pytest.mark.cases(ci=0)
def test_policy_without_options_retries_only_a_crash(client, name):
    result = task_bodies.add.using(queue_name=name).enqueue()
    policy = text_of(client.get(f"/task-results/{result.id}/"), "policy")
    assert "Retried errors Only a crash of the worker" in policy


@pytest.mark.cases(ci=0)
def test_page_of_a_task_that_cannot_be_imported_says_so(client):
    (task_id,) = store_tasks("waiting", 1, task="gone.task")
    assert "cannot be imported" in text_of(client.get(f"/task-results/{task_id}/"), "policy")


@pytest.mark.cases(ci=0)
def test_attempts_have_their_times_unless_an_earlier_release_ran_them(client):
    start_ms = 1_800_000_000_000
    second = {
        "number": 2,
        "started_ms": start_ms,
        "ended_ms": start_ms + 1_500,
        "next_ms": start_ms + 30_000,
    }
    (task_id,) = store_tasks("successful", 1, workers=["a", "b", "c"], attempts=[second])

    runs = text_of(client.get(f"/task-results/{task_id}/"), "runs")

    assert runs.endswith(
        "ran for 2.0 s c Attempt 2 2027-01-15 08:00:00 ran for 1.5 s "
        "next attempt 2027-01-15 08:00:30 b Attempt 1 – a"  # noqa: RUF001
    )


@pytest.mark.cases(ci=0)
def test_error_has_its_message_and_the_time_of_the_failure(client):
    errors = [error("urllib.error.HTTPError", "urllib.error.HTTPError: HTTP Error 503")]
    attempt = {"number": 1, "started_ms": None, "ended_ms": 1_800_000_000_000, "next_ms": None}
    (task_id,) = store_tasks("failed", 1, workers=["a"], errors=errors, attempts=[attempt])

    failures = text_of(client.get(f"/task-results/{task_id}/"), "failures")

    assert "HTTP Error 503 Attempt 1 · Worker a · 2027-01-15 08:00:00" in failures


@pytest.mark.cases(ci=0)
def test_stopped_attempt_does_not_get_the_error_of_the_one_before(client):
    errors = [
        error("builtins.OSError", "OSError: no"),
        error(f"{TaskCancelled.__module__}.TaskCancelled", "Stopped by otto: enough"),
    ]
    first = {"number": 1, "started_ms": 0, "ended_ms": 1, "next_ms": 2}
    (task_id,) = store_tasks("cancelled", 1, workers=["a", "b"], errors=errors, attempts=[first])
    (failure,) = client.get(f"/task-results/{task_id}/").context["result"].errors
    assert (failure.attempt, failure.worker) == (1, "a")
