"""Templates use only defined variables. The fixture in `conftest.py` checks each rendered page."""

from http import HTTPStatus

import pytest
from django.template import Context, Template

from tests.support.dashboard.browser import cache_scenes, counter_scenes, lock_scenes, queue_scenes
from tests.support.dashboard.browser.worker_scenes import crew
from tests.support.dashboard.users import make_user, signed_in

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"])


@pytest.mark.parametrize("source", ["{{ gone }}", "{% if row.gone %}{% endif %}"])
def test_an_undefined_variable_is_detected(source: str, undefined: list[str]) -> None:
    Template(source, name="dashboard/example.html").render(Context({"row": object()}))
    assert len(undefined) == 1
    undefined.clear()


@pytest.mark.cases(ci=0)
def test_pages_with_data_render_without_undefined_variables() -> None:
    lock_scenes.every_state()
    counter_scenes.every_state()
    cache_scenes.every_state()
    queue_scenes.a_past(queue_scenes.every_state())
    client = signed_in(make_user("root", is_superuser=True, is_staff=True))
    with crew():
        for url in (
            "/",
            "/workers/",
            "/waits/",
            "/interventions/",
            "/transactions/",
            "/ring/",
            "/locks/",
            "/counters/",
            "/queues/",
            "/caches/",
            "/verdicts/counter_history/",
            "/locks/redis/lock/stock:7",
            "/counters/redis/stock:7",
            "/queues/redis/emails",
            "/caches/catalog/",
        ):
            assert client.get(url).status_code == HTTPStatus.OK, url
