"""Opens the dialogs of actions on messages, as a browser would."""

import html
import re

from dashboard.format.links import queue_url

REASON = "the address book was empty, ticket 4410"


def url(q, action, suffix=""):
    return queue_url(q.store.alias, q.name + suffix, route=f"queue-{action}")


def dialog(client, q, suffix="", **fields):
    """Return the text of an action's dialog, and its form as the operator would submit it."""
    text = client.post(url(q, "confirm", suffix), fields).text
    form = dict(re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', text))
    form = {name: html.unescape(value) for name, value in form.items()}
    return text, form | {"reason": REASON, "confirm": form.get("shown", "")}
