"""Text that is translated when it is shown, not when it is created."""

from typing import TYPE_CHECKING

from django.utils.functional import Promise

if TYPE_CHECKING:
    from django.utils.functional import _StrOrPromise as Text  # exists only in django-stubs
else:
    Text = str | Promise

__all__ = ["Text"]
