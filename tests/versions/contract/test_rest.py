"""Two clients change one versioned row through Django REST framework."""

import pytest
from django.core.exceptions import ImproperlyConfigured
from rest_framework import serializers, viewsets
from rest_framework.test import APIRequestFactory

from coordination.versions.rest import VersionConflict, VersionedSerializerMixin
from tests.support.guarded.forms import changed_just_before_the_save, stored
from tests.support.guarded.models import Document, Owner

pytestmark = [pytest.mark.usefixtures("on_postgresql"), pytest.mark.cases(oldest="all")]
ACTIONS = {"get": "retrieve", "post": "create", "put": "update", "patch": "partial_update"}


class Plain(serializers.ModelSerializer):
    class Meta:
        model = Document
        fields = "__all__"


class WithMixin(VersionedSerializerMixin, serializers.ModelSerializer):
    class Meta:
        model = Document
        fields = ("title",)


class WithOwnUpdate(WithMixin):
    def update(self, instance, validated_data):
        instance.title = validated_data["title"]
        instance.save()
        return instance


class Batch(serializers.ListSerializer):
    def update(self, instances, validated_data):
        return list(map(self.child.update, instances, validated_data, strict=True))


def call(serializer, method, data=None, pk=1, encoding="json"):
    view = viewsets.ModelViewSet.as_view(
        ACTIONS,
        queryset=Document.objects.all(),
        serializer_class=serializer,
        authentication_classes=(),
    )
    return view(getattr(APIRequestFactory(), method)("/", data, format=encoding), pk=pk)


@pytest.fixture(autouse=True)
def _document(on_postgresql):
    Document.objects.create(title="draft")


@pytest.mark.parametrize("serializer", [Plain, WithMixin])
@pytest.mark.parametrize("method", ["put", "patch"])
@pytest.mark.parametrize("encoding", ["json", "multipart"])
def test_update_with_a_stale_version_gets_409(serializer, method, encoding):
    version = call(serializer, "get").data["version"]

    first = call(serializer, method, {"title": "first", "version": version}, encoding=encoding)
    second = call(serializer, method, {"title": "second", "version": version}, encoding=encoding)

    assert (first.status_code, first.data["version"]) == (200, 2)
    assert (second.status_code, second.data["detail"].code) == (409, "conflict")
    assert "based on version 1, but this document is at version 2" in second.data["detail"]
    assert stored() == [("first", 2)]


@pytest.mark.parametrize("method", ["put", "patch"])
def test_only_the_mixin_requires_the_version(method):
    refused = call(WithMixin, method, {"title": "mine"})
    assert (refused.status_code, refused.data["version"][0].code) == (400, "required")
    assert call(Plain, method, {"title": "mine"}).status_code == 200


@pytest.mark.parametrize("serializer", [Plain, WithMixin])
def test_client_cannot_set_the_version(serializer):
    assert call(serializer, "put", {"version": 7}).status_code == 409
    assert call(serializer, "put", {"version": "seven"}).status_code == 400
    assert call(serializer, "post", {"title": "new", "version": 7}).status_code == 201
    assert stored() == [("draft", 1), ("new", 1)]


@pytest.mark.parametrize("serializer", [WithMixin, WithOwnUpdate])
def test_change_between_validation_and_save_gets_409(serializer):
    with changed_just_before_the_save():
        assert call(serializer, "put", {"title": "mine", "version": 1}).status_code == 409
    assert stored() == [("theirs", 2)]


@pytest.mark.parametrize("child", [Plain, WithMixin])
def test_update_of_many_rows_compares_each_version(child):
    def update(title):
        data = [{"title": title, "version": 1}]
        batch = Batch(list(Document.objects.all()), data=data, child=child())
        batch.is_valid(raise_exception=True)
        batch.save()

    update("first")
    with pytest.raises(VersionConflict):
        update("second")
    assert stored() == [("first", 2)]


def update_nested(write, **document):
    class Parent(serializers.Serializer):
        documents = Plain(many=True)

    parent = Parent(Owner(), data={"documents": [document]})
    parent.is_valid(raise_exception=True)
    write(parent.validated_data["documents"][0])


@pytest.mark.parametrize(
    "write",
    [
        lambda data: Document.objects.filter(pk=1).update(**data),
        lambda data: Document.objects.update_or_create(data, pk=1),
    ],
    ids=["update", "update_or_create"],
)
def test_nested_version_is_compared_by_the_write_that_receives_it(write):
    update_nested(write, title="first", version=1)
    with pytest.raises(VersionConflict, match="is at version 2"):
        update_nested(write, title="second", version=1)
    assert stored() == [("first", 2)]


def test_nested_version_is_not_stored_in_a_new_row():
    update_nested(lambda data: Document.objects.create(**data), title="new", version=7)
    assert stored() == [("draft", 1), ("new", 1)]


def test_mixin_on_a_model_without_a_version_is_refused():
    class OwnerSerializer(WithMixin):
        class Meta:
            model = Owner
            fields = ("name",)

    with pytest.raises(ImproperlyConfigured, match=r"guarded\.Owner has no version"):
        OwnerSerializer().get_fields()
