"""Checks for the versions guide."""

from django.test import RequestFactory

from coordination import optimistic


def check_stale_row_is_retried(model):
    stale = model.objects.create(title="old")
    model.objects.filter(pk=stale.pk).update(title="new")

    for attempt in optimistic("retried"):
        with attempt:
            (stale if attempt.number == 1 else model.objects.get(pk=stale.pk)).save()

    assert (attempt.number, attempt.succeeded) == (2, True)


def check_stale_form_is_rejected(view_class):
    view, pk = view_class.as_view(), view_class.model.objects.create(title="old").pk
    page = view(RequestFactory().get("/"), pk=pk).context_data["form"]
    data = {"title": "new", "concord_version": page["concord_version"].value()}

    first, second = (view(RequestFactory().post("/", data), pk=pk) for _ in range(2))

    assert first.status_code == 302
    assert second.context_data["form"].has_error("__all__", "conflict")


def check_status_codes(serializer):
    from rest_framework.generics import UpdateAPIView
    from rest_framework.test import APIRequestFactory

    rows = serializer.Meta.model.objects
    view = UpdateAPIView.as_view(queryset=rows.all(), serializer_class=serializer)
    pk = rows.create(title="old").pk
    bodies = [{"title": "a", "version": 1}, {"title": "b", "version": 1}, {"title": "c"}]

    responses = [view(APIRequestFactory().put("/", body, format="json"), pk=pk) for body in bodies]

    assert [response.status_code for response in responses] == [200, 409, 400]
