"""Reads the interventions on an object's page, and follows the pages of a history."""

import re
from html import unescape
from urllib.parse import urljoin

from django.utils.html import strip_tags


def trail_of(html):
    """Return the text of each intervention on a page of the dashboard."""
    card = re.search(r'<section class="card trail".*?</section>', html, re.DOTALL)
    items = re.findall(r"<li>.*?</li>", card[0] if card else "", re.DOTALL)
    return [" ".join(unescape(strip_tags(item)).split()) for item in items]


def history_pages(client, url, history):
    """Yield the response of each page of a history, by following its links to older pages."""
    while True:
        page = client.get(url)
        assert page.status_code == 200
        yield page
        older = re.search(rf'rel="next" href="(\?[^"]*)#{history}"', page.text)
        if older is None:
            return
        url = urljoin(url, unescape(older[1]))
