"""Two users edit one versioned row through a ModelForm, an UpdateView or a formset."""

import pytest
from django import forms
from django.core.exceptions import ImproperlyConfigured
from django.db.migrations.state import ModelState
from django.db.migrations.writer import MigrationWriter
from django.test import RequestFactory
from django.views.generic import UpdateView

from coordination.exceptions import ConflictError
from coordination.versions.forms import VERSION_FIELD, VersionedFormMixin, VersionedUpdateMixin
from tests.support.guarded.forms import (
    DocumentForm,
    changed_just_before_the_save,
    stored,
    submitted,
)
from tests.support.guarded.models import Document, Owner

pytestmark = pytest.mark.usefixtures("on_postgresql")


class PlainView(UpdateView):
    model = Document
    form_class = DocumentForm
    success_url = "/"


class MixinView(VersionedUpdateMixin, UpdateView):
    model = Document
    fields = ("title",)
    success_url = "/"


DocumentFormSet = forms.modelformset_factory(Document, form=DocumentForm, can_delete=True)


def open_page(view, row):
    return submitted(view.as_view()(RequestFactory().get("/"), pk=row.pk).context_data["form"])


def post(view, row, data):
    return view.as_view()(RequestFactory().post("/", data), pk=row.pk)


@pytest.mark.parametrize("view", [PlainView, MixinView])
def test_second_of_two_submissions_is_a_form_error(view):
    row = Document.objects.create(title="draft")
    page = open_page(view, row)

    assert post(view, row, page | {"title": "first"}).status_code == 302
    form = post(view, row, page | {"title": "second"}).context_data["form"]
    assert form.has_error("__all__", "conflict")
    assert "this document was changed after you opened the page" in str(form)
    assert post(view, row, submitted(form)).status_code == 200
    assert stored() == [("first", 2)]
    assert post(view, row, open_page(view, row) | {"title": "second"}).status_code == 302


@pytest.mark.parametrize("shown", [{}, {VERSION_FIELD: "1"}])
def test_submission_without_a_signed_version_is_refused(shown):
    form = DocumentForm({"title": "mine"} | shown, instance=Document.objects.create())
    assert form.has_error("__all__", "conflict")


def test_new_row_needs_no_version():
    DocumentForm({"title": "new"}).save()
    assert stored() == [("new", 1)]


def test_change_between_validation_and_save_is_a_form_error_in_the_view():
    row = Document.objects.create(title="draft")
    page = open_page(MixinView, row) | {"title": "mine"}
    with changed_just_before_the_save():
        form = post(MixinView, row, page).context_data["form"]

    assert [error.code for error in form.non_field_errors().as_data()] == ["conflict"]
    assert stored() == [("theirs", 2)]


def test_change_between_validation_and_save_makes_the_forms_save_raise():
    row = Document.objects.create(title="draft")
    form = DocumentForm(submitted(DocumentForm(instance=row)), instance=row)
    with changed_just_before_the_save(), pytest.raises(ConflictError):
        form.save()
    assert form.has_error("__all__", "conflict")


def open_formset():
    formset = DocumentFormSet()
    return submitted(formset.management_form, *formset)


def test_formset_saves_only_the_rows_that_the_user_changed():
    Document.objects.bulk_create([Document(title="a"), Document(title="b")])
    DocumentFormSet(open_formset() | {"form-0-title": "mine"}).save()
    assert stored() == [("mine", 2), ("b", 1)]


@pytest.mark.parametrize("edit", [{}, {"form-0-title": "mine"}, {"form-0-DELETE": "on"}])
def test_formset_neither_overwrites_nor_deletes_a_changed_row(edit):
    Document.objects.create(title="draft")
    page = open_formset()
    Document.objects.update(title="theirs")

    formset = DocumentFormSet(page | edit)
    assert not formset.is_valid()
    assert formset[0].has_error("__all__", "conflict")


def test_misplaced_mixin_is_refused():
    with pytest.raises(TypeError, match="Put the mixin first"):
        type(forms.ModelForm)("Late", (forms.ModelForm, VersionedFormMixin), {})
    with pytest.raises(ImproperlyConfigured, match=r"guarded\.Owner has no version"):
        forms.modelform_factory(Owner, form=DocumentForm, fields=["name"])()


def test_existing_models_need_no_migration():
    text, _ = MigrationWriter.serialize(ModelState.from_model(Document).fields["version"])
    assert text == "models.PositiveBigIntegerField(db_default=1, default=1, editable=False)"
