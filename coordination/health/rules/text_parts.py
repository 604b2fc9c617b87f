"""The parts from which the descriptions of health problems are built."""

import shlex
from collections.abc import Sequence
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.translatable import Text, join_sentences

DOCTOR_COMMAND: Final = "python manage.py concord doctor"
_TASK_QUEUE_PREFIX: Final = "tasks."
_NAMES_MAX: Final = 3


def is_task_queue(key: str) -> bool:
    """Return whether the queue with this key holds Django's tasks."""
    return queue_name(key).startswith(_TASK_QUEUE_PREFIX)


def concord_command(*arguments: str) -> str:
    """Return the shell command that runs `manage.py concord` with these arguments."""
    return shlex.join(["python", "manage.py", "concord", *arguments])


def queue_name(key: str) -> str:
    """Return the name in a queue's key, which is `<store> <name>`."""
    return key.partition(" ")[2]


def store_alias(key: str) -> str:
    """Return the store's alias in a queue's key."""
    return key.partition(" ")[0]


def task_queue_name(key: str) -> str:
    """Return the name that TASKS has for the queue with this key."""
    return queue_name(key).removeprefix(_TASK_QUEUE_PREFIX)


def task_queue_key(store: str, name: str) -> str:
    """Return the key of the queue that has this name in TASKS."""
    return f"{store} {_TASK_QUEUE_PREFIX}{name}"


def with_error(text: Text, error: str) -> Text:
    """Return `text`, followed by a server's error message if there is one."""
    if not error:
        return text
    sentence = error.rstrip()
    if not sentence.endswith((".", "?", "!", "…")):  # another sentence may follow
        sentence += "."
    return join_sentences(text, format_lazy(_("The error was: {error}"), error=sentence))


def queue_label(key: str) -> str:
    """Return the queue's name, with its store unless that is the default store."""
    store = store_alias(key)
    name = queue_name(key)
    return name if store == conf.current().default else f"{name} ({store})"


def name_list(names: Sequence[str]) -> str:
    """Return the first few names, for a title."""
    return ", ".join(names[:_NAMES_MAX]) + (", …" if len(names) > _NAMES_MAX else "")


def with_detail(title: Text, *details: str) -> Text:
    """Return the title with the task or error, because a chat or a subject line shows no more."""
    if detail := ", ".join(filter(None, details)):
        return format_lazy(_("{title}: {detail}"), title=title, detail=detail)
    return title
