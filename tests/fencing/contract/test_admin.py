"""Fenced rows in Django's admin, which holds no lock."""

import re
from uuid import uuid4

import pytest
from django import forms
from django.contrib import admin
from django.contrib.auth.models import User
from django.db.models.signals import post_init
from django.test import Client
from django.urls import path

from coordination.fencing.admin import DIGEST_FIELD, FencedAdmin
from tests.support.guarded.models import Account, Owner, Savings, SmallAccount
from tests.support.threads import at_once


class AccountInline(admin.TabularInline):
    model = Account
    fk_name = "owner"
    fields = ("name",)
    extra = 0


class AccountAdmin(FencedAdmin, admin.ModelAdmin):
    fields = ("name", "balance")


class SuggestingForm(forms.ModelForm):
    def __init__(self, *args, **kwargs):
        super().__init__(*args, **kwargs)
        self.initial["name"] = uuid4().hex[:20]


class SuggestingAdmin(AccountAdmin):
    form = SuggestingForm


class ReadOnlyAdmin(AccountAdmin):
    def has_change_permission(self, request, obj=None):
        return False


class OwnerAdmin(FencedAdmin, admin.ModelAdmin):
    inlines = (AccountInline,)


site = admin.AdminSite()
site.register(Account, AccountAdmin)
site.register(SmallAccount, SuggestingAdmin)
site.register(Savings, ReadOnlyAdmin)
site.register(Owner, OwnerAdmin)
urlpatterns = [path("admin/", site.urls)]


@pytest.fixture
def client(on_postgresql: None) -> Client:
    client = Client()
    client.force_login(User.objects.create_superuser("root"))
    return client


pytestmark = pytest.mark.urls(__name__)


def account() -> Account:
    row = Account(name="a", balance=1)
    row.save(token=5)
    return row


def hidden_fields(client, url):
    return dict(re.findall(rf'name="([\w-]*{DIGEST_FIELD})" value="(\w+)"', client.get(url).text))


def stands() -> list[tuple[str, int, int]]:
    return list(Account.objects.order_by("name").values_list("name", "balance", "fence_token"))


def test_admin_save_keeps_the_stored_token(client: Client) -> None:
    url = f"/admin/guarded/account/{account().pk}/change/"
    form = {"name": "b", "balance": 2}

    assert "was changed after you opened the page" in client.post(url, form).text
    assert client.post(url, form | hidden_fields(client, url)).status_code == 302
    assert stands() == [("b", 2, 5)]


def test_page_opened_before_a_holder_wrote_does_not_undo_the_write(client):
    url = f"/admin/guarded/account/{account().pk}/change/"

    def open_page():
        shown = re.search(rf'name="{DIGEST_FIELD}" value="(\w+)"', client.get(url).text)[1]
        return {"name": "b", "balance": Account.objects.get().balance, DIGEST_FIELD: shown}

    page = open_page()
    Account.objects.fenced(6).update(balance=2)

    assert "this account was changed after you opened the page" in client.post(url, page).text
    assert stands() == [("a", 2, 6)]
    assert client.post(url, open_page()).status_code == 302
    assert stands() == [("b", 2, 6)]


def test_write_between_the_admins_read_and_its_save_is_not_undone(client):
    url = f"/admin/guarded/account/{account().pk}/change/"

    def write(**_):
        post_init.disconnect(write, sender=Account)
        at_once(lambda: Account.objects.fenced(6).update(balance=2))

    form = {"name": "b", "balance": 1} | hidden_fields(client, url)
    post_init.connect(write, sender=Account)
    assert "Nothing was saved" in client.post(url, form).text
    assert stands() == [("a", 2, 6)]


def test_initial_value_that_differs_in_each_request_is_no_conflict(client):
    url = f"/admin/guarded/smallaccount/{account().pk}/change/"
    shown = re.search(rf'name="{DIGEST_FIELD}" value="(\w+)"', client.get(url).text)[1]

    assert client.post(url, {"name": "b", "balance": 2, DIGEST_FIELD: shown}).status_code == 302


def test_read_only_page_does_not_display_the_hidden_field(client):
    row = Savings.objects.fenced(5).create()

    page = client.get(f"/admin/guarded/savings/{row.pk}/change/")
    assert page.status_code == 200
    assert DIGEST_FIELD not in page.text


def test_the_admin_adds_and_deletes(client: Client) -> None:
    client.post("/admin/guarded/account/add/", {"name": "new", "balance": 3})
    assert stands() == [("new", 3, 0)]
    first, second = Account.objects.get(), account()

    client.post(f"/admin/guarded/account/{first.pk}/delete/", {"post": "yes"})
    assert stands() == [("a", 1, 5)]
    client.post(
        "/admin/guarded/account/",
        {"action": "delete_selected", "_selected_action": second.pk, "post": "yes"},
    )
    assert stands() == []


def test_admin_handles_inlines_and_cascades(client: Client) -> None:
    owner = Owner.objects.create(name="o")
    row = account()
    Account.objects.fenced(5).update(owner=owner)
    form = {
        "name": "o",
        "accounts-TOTAL_FORMS": "2",
        "accounts-INITIAL_FORMS": "1",
        "accounts-0-id": str(row.pk),
        "accounts-0-owner": str(owner.pk),
        "accounts-0-name": "b",
        "accounts-1-owner": str(owner.pk),
        "accounts-1-name": "new",
    }
    url = f"/admin/guarded/owner/{owner.pk}/change/"
    page = client.post(url, form | hidden_fields(client, url))
    assert page.status_code == 302
    assert stands() == [("b", 1, 5), ("new", 0, 0)]

    form |= {"accounts-0-DELETE": "on", "accounts-TOTAL_FORMS": "1"}
    client.post(url, form | hidden_fields(client, url))
    assert stands() == [("new", 0, 0)]
    client.post(f"/admin/guarded/owner/{owner.pk}/delete/", {"post": "yes"})
    assert stands() == []
