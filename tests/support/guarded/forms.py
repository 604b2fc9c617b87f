"""A versioned form, and functions that submit it and change its row concurrently."""

from contextlib import contextmanager

from django import forms
from django.db.models.signals import pre_save

from coordination.versions.forms import VersionedFormMixin
from tests.support.guarded.models import Document
from tests.support.threads import at_once


class DocumentForm(VersionedFormMixin, forms.ModelForm):
    class Meta:
        model = Document
        fields = ("title",)

    def clean(self):
        return self.cleaned_data  # without super(), as many projects write it


def submitted(*rendered):
    """Return what a browser posts if the user changes nothing."""
    values = {field.html_name: field.value() for form in rendered for field in form}
    return {name: value for name, value in values.items() if value is not None}


def stored():
    return list(Document.objects.order_by("pk").values_list("title", "version"))


@contextmanager
def changed_just_before_the_save():
    def change(**_):
        at_once(lambda: Document.objects.update(title="theirs"))

    pre_save.connect(change, sender=Document)
    try:
        yield
    finally:
        pre_save.disconnect(change, sender=Document)
