"""Text that is translated when it is shown, not when it is created."""

from typing import TYPE_CHECKING

from django.utils.functional import Promise
from django.utils.text import format_lazy

if TYPE_CHECKING:
    from django.utils.functional import _StrOrPromise as Text  # exists only in django-stubs
else:
    Text = str | Promise

__all__ = ["Text", "join_sentences"]


def join_sentences(*sentences: Text) -> Text:
    """Join lazily translated sentences with spaces."""
    return format_lazy(" ".join(["{}"] * len(sentences)), *sentences)
