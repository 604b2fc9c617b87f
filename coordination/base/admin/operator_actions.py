"""The declaration of an operator action, which the admin and the dashboard both render.

Each primitive declares its actions in a module `actions`, with `@operator_action`. The admin offers
every action in that module that has an `AdminAction`. The dashboard needs a route for it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Any, Final, TypedDict

from coordination.base.admin.access import RequestedAction
from coordination.security.audit.actions import Action
from coordination.security.audit.results import ActionResult
from coordination.translatable import Text

CONFIRM_CHARS: Final = 6
_NUMBER_DIGITS_MAX: Final = 18


class ActionInputError(Exception):
    """A field of the form is invalid, or the action does not apply to the object.

    The exception's argument is the lazily translated message for the operator.
    """


@dataclass(frozen=True, slots=True)
class ActionMessage:
    """What an action tells the operator. Its status and counts come from the operation."""

    text: Text
    """The message, in whole sentences. It is lazy, because the admin logs it untranslated."""
    _: KW_ONLY
    value: Any = None
    """See `ActionResult.value`."""


class AuditArguments(TypedDict):
    """The keyword arguments with which a function of `operations` records an action."""

    actor: str
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionAttempt(RequestedAction):
    """An operator's request to perform an action on one object, with the form that was posted."""

    form: Mapping[str, str] = field(default_factory=dict)
    """The posted fields, under the names that they have in the dashboard's forms."""
    record: Any = None
    """The observer's record of the object. The dashboard reads it for counters and messages."""
    in_admin: bool = False

    @property
    def store(self) -> str:
        """The alias of the object's store."""
        return self.details["store"]

    @property
    def audit(self) -> AuditArguments:
        """The actor and the reason."""
        return {"actor": self.actor, "reason": self.reason}


@dataclass(frozen=True, slots=True)
class AdminAction:
    """An entry for an operator action in the admin's list of actions."""

    name: str
    """The action's name in the page's forms."""
    description: Text
    """The text in the list of actions, and of the button on a row's page."""
    short_label: Text | None = None
    _: KW_ONLY
    applies: Callable[[Any], object] = bool
    """If it returns a false value for a row, the row's page does not offer the action."""
    fields: Mapping[str, str] = field(default_factory=dict)
    """The form fields for which the admin offers no choice."""
    context: Mapping[str, Any] = field(default_factory=dict)
    """Extra context for the confirmation page."""

    @property
    def button_label(self) -> Text:
        """The text of the confirmation button."""
        return self.description if self.short_label is None else self.short_label


@dataclass(frozen=True, slots=True)
class OperatorAction:
    """An action that an operator performs on one object. See `operator_action` for the fields."""

    audited_as: Action
    expected: Callable[[ActionAttempt], Any]
    perform: Callable[[ActionAttempt, Any], ActionMessage]
    admin: Sequence[AdminAction]
    preview: Callable[[ActionAttempt], Any] | None
    confirm: Callable[[ActionAttempt, Any], object] | None
    needs_reason: bool

    def run(self, attempt: ActionAttempt) -> ActionResult:
        """Perform the action. Raises ActionInputError or CoordinationError."""
        from coordination.security.audit.api import collect_results  # not needed at start-up

        with collect_results() as results:
            message = self.perform(attempt, self.expected(attempt))
        (result,) = results
        return replace(result, text=message.text, value=message.value)


def operator_action[Expected](
    audited_as: Action,
    expected: Callable[[ActionAttempt], Expected],
    *admin: AdminAction,
    preview: Callable[[ActionAttempt], Any] | None = None,
    confirm: Callable[[ActionAttempt, Expected], object] | None = None,
    needs_reason: bool = True,
) -> Callable[[Callable[[ActionAttempt, Expected], ActionMessage]], OperatorAction]:
    """Declare an action. The decorated function runs one operation and describes its result.

    Args:
        audited_as: The action in the audit log, which also selects the permission.
        expected: Reads the function's second argument from the attempt: the object as the operator
            saw it, or the operator's choice. May raise ActionInputError.
        admin: The action's entries in the admin, if it has any.
        preview: Returns what the confirmation page shows of the object.
        confirm: Returns a value whose last characters the operator must type on the dashboard.
        needs_reason: Whether the dashboard requires a reason. The admin always does.
    """
    return lambda perform: OperatorAction(
        audited_as, expected, perform, admin, preview, confirm, needs_reason
    )


def confirmation_text(value: object) -> str:
    """Return the characters that the operator types to confirm an action on `value`."""
    return str(value)[-CONFIRM_CHARS:]


def posted_number(form: Mapping[str, str], name: str) -> int | None:
    """Return a posted whole number: None if the field is missing, and 0 if it is invalid."""
    text = form.get(name)
    if text is None:
        return None
    return int(text) if text.isdecimal() and len(text) <= _NUMBER_DIGITS_MAX else 0
