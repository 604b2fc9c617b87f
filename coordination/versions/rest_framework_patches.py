"""Every monkeypatch that Concord applies to Django REST framework."""

from rest_framework import serializers


def map_model_field(model_field: type, serializer_field: type) -> None:
    """Make every `ModelSerializer` use `serializer_field` for `model_field`, permanently."""
    serializers.ModelSerializer.serializer_field_mapping[model_field] = serializer_field
