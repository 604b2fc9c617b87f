"""Finds the HTTP status in an error's text. Unlike the rest of that text, an alert may show it."""

import re
from typing import Final

# A form must start the exception's message, so that a number in the project's data is not taken.
_FORMS: Final = (
    r"HTTP (?:Error )?{status}\b",  # urllib
    r"{status} (?:Client|Server) Error",  # requests
    r"(?:Client|Server) error '{status} ",  # httpx
    r"{status}, message=",  # aiohttp
)
_STATUS: Final = r"\w: (?:" + "|".join(_FORMS).format(status="([45][0-9][0-9])") + ")"


def with_http_status(summary: str, error: str) -> str:
    """Return `summary`, followed by the status if `error` ("Class: message") reports one."""
    match = re.search(_STATUS, error.partition("\n")[0])
    return f"{summary} (HTTP {''.join(match.groups(''))})" if match else summary
