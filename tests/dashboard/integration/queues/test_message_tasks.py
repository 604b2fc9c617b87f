"""A task's message names its task, and links to its result."""

import pytest

from coordination.django_tasks.tables import TaskRow
from coordination.queues.core.resent_ids import resent
from dashboard.format.links import message_url, queue_url
from tests.support.dashboard import queues
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import ALIASES
from tests.support.django_tasks import task_bodies
from tests.support.django_tasks.task_queues import run_all_tasks
from tests.support.queues.encryption import use_keys

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.cases(ci=0)]


@pytest.fixture
def client():
    return signed_in(make_user("ada", is_staff=True, is_superuser=True))


def test_an_encrypted_dead_letter_names_its_task(client, settings, database, name):
    use_keys(settings, "first")
    path = task_bodies.unspeakable.module_path
    result = task_bodies.unspeakable.using(queue_name=name).enqueue()
    run_all_tasks(database, database.queue(name))
    urls = (
        queue_url(database.store, f"tasks.{name}", route="dead-letters"),
        message_url(database.store, result.id, queue=f"tasks.{name}.dlq"),
    )

    use_keys(settings, "another")
    for url in urls:
        assert f'href="/task-results/{result.id}/"><bdi>{path}<' in client.get(url).text

    rows = client.get(urls[0]).text.partition('id="rows"')[2]
    assert rows.index(f">{path}<") < rows.index(f">{result.id}<")

    use_keys(settings, "first")
    TaskRow.objects.all().delete()
    for url in urls:
        assert f"<bdi>{path}</bdi></span>" in client.get(url).text


def test_a_queues_page_names_the_tasks_of_its_messages(client, database, name):
    result = task_bodies.echo.using(queue_name=name).enqueue(2**70)
    queue = queues.record(f"tasks.{name}", store=database.store)
    queues.message(queue, "waiting")
    queues.message(queue, "acked", message=result.id)
    queues.in_flight(queue, left_s=60, message=resent(result.id, 1))

    data = client.get(queue_url(database.store, queue.name)).context["data"]

    task = {"name": task_bodies.echo.module_path, "result_id": result.id}
    assert [row["task"] for row in data["latest"]] == [task, task, None]
    assert [row["task"] for row in data["flight"]] == [task]


def test_the_admin_names_the_task_of_a_message(client, database, name):
    result = task_bodies.add.using(queue_name=name).enqueue()
    queue = queues.record(f"tasks.{name}", store=database.store)
    queues.message(queue, "waiting")
    url = "/admin/coordination/messagerecord/"
    assert "column-task" not in client.get(url).text

    row = queues.message(queue, "waiting", message=result.id)
    for page in client.get(url), client.get(f"{url}{row.pk}/change/"):
        assert task_bodies.add.module_path in page.text
        assert f"/taskrow/{result.id}/change/" in page.text
