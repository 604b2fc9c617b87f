"""The client of the payment provider. A real provider's SDK would take its place."""

import json
from http import HTTPStatus
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from django.conf import settings

TIMEOUT_S = 5


class Declined(Exception):
    """The provider has refused a charge, and refuses every repeat with the same key."""


class Unavailable(Exception):
    """No usable reply arrived. The request may have taken effect, or may still do so."""


def charge(customer: str, cents: int, *, key: str) -> str:
    """Charge a customer once for each `key`, and return the charge's id."""
    return str(_post("/charges", key=key, customer=customer, cents=cents)["id"])


def refund(charge_id: str) -> None:
    """Refund a charge. A repeat changes nothing."""
    _post("/refunds", charge_id=charge_id)


def _post(path: str, **arguments: Any) -> Any:
    body = json.dumps(arguments).encode()
    headers = {"Content-Type": "application/json"}
    request = Request(settings.PAYMENT_PROVIDER_URL + path, body, headers)  # noqa: S310
    try:
        with urlopen(request, timeout=TIMEOUT_S) as response:  # noqa: S310
            return json.load(response)
    except HTTPError as error:
        with error:
            if error.status == HTTPStatus.PAYMENT_REQUIRED:
                raise Declined(json.load(error)["error"]) from error
        raise Unavailable(str(error)) from error
    except (OSError, HTTPException) as error:
        raise Unavailable(str(error)) from error
