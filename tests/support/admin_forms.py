"""Submits the admin's confirmation page with the fields that a browser would send."""

import re
from html import unescape

from django.test import Client


def submit_confirmation(client: Client, url: str, page: str, **fields: str):
    """Post the hidden fields inside the page's confirmation form, and follow the redirect."""
    (form,) = re.findall(r'<form method="post" action="\?.*?</form>', page, re.DOTALL)
    hidden = re.findall(r'<input type="hidden" name="(.*?)" value="(.*?)"', form)
    data = {unescape(name): unescape(value) for name, value in hidden}
    return client.post(url, data | fields, follow=True)
