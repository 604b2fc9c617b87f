"""Reads pages and submits their dialogs with Django's test client, as an operator would."""

import pytest
from bs4 import BeautifulSoup

from coordination.health.api import reset_health
from tests.support.audit_log import outcomes
from tests.support.dashboard.users import make_user, signed_in
from tests.support.health import all_processes_running

REASON = "see incident OPS-4410"


class Screen:
    """A page as the server renders it, before any script runs."""

    def __init__(self, client, response, status=200):
        assert response.status_code == status, response.request["PATH_INFO"]
        self._client = client
        self.context = response.context
        self.html = response.text
        self._soup = BeautifulSoup(self.html, "html.parser")

    def texts(self, selector):
        return [" ".join(each.get_text(" ").split()) for each in self._soup.select(selector)]

    def text(self, selector="main"):
        (text,) = self.texts(selector)
        return text

    def attributes(self, selector, name):
        return [each[name] for each in self._soup.select(f"{selector}[{name}]")]

    def colours(self, selector):
        """Return the colour, such as "ok" or "bad", of each status that the selector finds."""
        return self.attributes(selector, "data-s")

    def row(self, name, within="#rows"):
        """Return the selector of the table row that has a cell or link with this text."""
        (number,) = [
            number
            for number, row in enumerate(self._soup.select(f"{within} tr:has(td)"), 1)
            if name in row.stripped_strings
        ]
        return f"{within} tr:nth-of-type({number}):has(td)"

    @property
    def message(self):
        """The colour and the text of the message that an action has left."""
        selector = "main > .note[role=status]:not([hidden])"
        (message,) = zip(self.colours(selector), self.texts(selector), strict=True)
        return message

    @property
    def causes(self):
        """The problems that the Overview lists."""
        return self.attributes("#problems li", "data-cause")

    def submit(self, dialog="dialog", **fields):
        """Submit a dialog with its own values, the confirmation that it asks for, and a reason."""
        (form,) = self._soup.select(f"{dialog} form")
        values = {
            each["name"]: each.get("value", "")
            for each in form.select("input[name]")
            if each.get("type") not in ("checkbox", "radio") or each.has_attr("checked")
        }
        values |= {each["name"]: each.option.text for each in form.select("select:has(option)")}
        if confirmation := form.select_one("span[data-confirm]"):
            values["confirm"] = confirmation.text
        values |= {"reason": REASON} | fields
        reset_health()
        return Screen(self._client, self._client.post(form["action"], values, follow=True))


class SignedInOperator:
    """A superuser, who never sees a cached assessment of health."""

    def __init__(self):
        self._client = signed_in(make_user("ada", is_superuser=True, is_staff=True))

    def open(self, address, *, status=200, **query):
        reset_health()
        response = self._client.get(address, query or None, follow=True)
        return Screen(self._client, response, status)

    def post(self, address, **fields):
        return Screen(self._client, self._client.post(address, fields, follow=True))


def results():
    """Return the status of each action in the audit log, oldest first."""
    return [entry.status for entry in outcomes()]


@pytest.fixture
def ada(transactional_db):
    """Yield the operator of a site whose background processes look alive."""
    with all_processes_running():
        yield SignedInOperator()
