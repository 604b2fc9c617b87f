"""One template gives a list's headers, its first paint and the browser's row."""

import re
from pathlib import Path

import pytest
from django.contrib.staticfiles import finders
from django.template import Context, Template, TemplateSyntaxError

from dashboard.lists.row_templates import Placeholder
from dashboard.tags import caching, concord, counting

COLUMN = '{% column "Size" "r" %}<td>{{ row.size|thousands }}{{ unit }}</td>{% endcolumn %}'


def render(source: str, row: object) -> str:
    context = Context({"row": row, "sorts": {}, "unit": " kB"})
    return Template("{% load concord %}" + source).render(context)


def test_a_column_is_its_header_its_cell_or_a_cell_to_fill_in():
    assert render(COLUMN, None) == '<th scope="col" class="r">Size</th>'
    assert render(COLUMN, {"size": 1200}) == "<td>1,200 kB</td>"
    assert render(COLUMN, Placeholder("row")) == "<td>[[row.size|thousands]] kB</td>"


@pytest.mark.parametrize(
    "source",
    [
        "{% if row.size %}big{% endif %}",
        "{% for size in row.sizes %}{% endfor %}",
        '{{ row.size|default:"none" }}',
        "{% when row.size > 1 %}big{% endwhen %}",
    ],
)
def test_logic_that_the_browser_cannot_repeat_is_rejected(source):
    with pytest.raises(TemplateSyntaxError, match=r"row\.size"):
        render(source, Placeholder("row"))


def test_the_script_has_every_filter_that_is_left_to_it():
    script = Path(finders.find("concord/js/live/row_template.js")).read_text()
    table = script.partition("const FILTERS = {")[2].partition("\n};")[0]
    filters = concord.register.filters | counting.register.filters | caching.register.filters
    deferred = {name for name, function in filters.items() if hasattr(function, "__wrapped__")}
    assert set(re.findall(r"^  (\w+)", table, re.MULTILINE)) == deferred
