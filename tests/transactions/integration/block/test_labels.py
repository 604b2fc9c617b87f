"""A shared commit of Django's own `atomic()` is labelled after the project's code."""

import pytest
from django.contrib.auth.models import Group
from django.core.management import BaseCommand, call_command
from django.db import transaction
from django.db.models.signals import post_save
from django.urls import reverse

from tests.support.transactions.block.writes import add, list_databases, recorded

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]


@pytest.fixture(autouse=True)
def _groups_are_charged(ledgers, settings):
    def charge(**_):
        add("bank_a")

    list_databases(settings, "default", "bank_a")
    post_save.connect(charge, sender=Group)
    yield
    post_save.disconnect(charge, sender=Group)


def label():
    return recorded().get(outcome="committed").name


def test_admin_is_labelled_after_its_view(admin_client):
    admin_client.post(reverse("admin:auth_group_add"), {"name": "buyers"})

    assert label() == "admin:auth_group_add"


def test_get_or_create_is_labelled_after_its_caller():
    def sign_up():
        Group.objects.get_or_create(name="buyers")

    sign_up()

    assert label() == "sign_up"


def test_djangos_command_is_labelled_after_its_name(tmp_path):
    fixture = tmp_path / "groups.json"
    fixture.write_text('[{"model": "auth.group", "fields": {"name": "buyers"}}]')

    call_command("loaddata", fixture, verbosity=0)

    assert label() == "loaddata"


@pytest.mark.parametrize("decorate", [transaction.atomic, lambda handle: handle])
def test_projects_command_is_labelled_after_its_name(decorate):
    class Command(BaseCommand):
        __module__ = "shop.management.commands.import_groups"

        @decorate
        def handle(self, **_):
            Group.objects.get_or_create(name="buyers")

    call_command(Command())

    assert label() == "import_groups"


def test_name_that_a_transaction_cannot_have_does_not_fail_the_commit():
    def sign_up():
        Group.objects.create(name="buyers")

    sign_up.__qualname__ = "sign_up{*}"
    transaction.atomic(sign_up)()

    assert label() == "atomic"
