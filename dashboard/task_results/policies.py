"""Describes the retries, time limits and other options that apply to one task."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from django.utils.translation import gettext as _

from coordination.exceptions import CoordinationError
from coordination.security.redaction import redact_text

from ..format.humanize import span

if TYPE_CHECKING:
    from coordination.django_tasks.core.attempt_rules import TaskPolicy
    from coordination.django_tasks.options import TaskOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyRule:
    """One option of a task, in the viewer's language."""

    label: str
    text: str
    is_own: bool
    """Whether `@task_options` sets it."""
    is_code: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyDescription:
    """A task's rules, or the error that hides them."""

    rules: tuple[PolicyRule, ...] = ()
    error: str = ""


def describe_policy(call: Mapping[str, Any]) -> PolicyDescription:
    """Import the task of a stored call, and describe its policy as this process sees it."""
    # The dashboard also runs without Django's tasks framework.
    from coordination.django_tasks.framework import InvalidTask
    from coordination.django_tasks.message_body import task_of
    from coordination.django_tasks.options import options_of
    from coordination.django_tasks.policy import policy_of

    try:
        task = task_of(call)
        policy = policy_of(task)
    except (InvalidTask, CoordinationError) as error:
        return PolicyDescription(error=redact_text(str(error)))
    return PolicyDescription(rules=_rules(policy, options_of(task)))


def _rules(policy: TaskPolicy, own: TaskOptions) -> tuple[PolicyRule, ...]:
    attempts = PolicyRule(
        label=_("Attempt limit"),
        text=_("No limit") if policy.max_attempts is None else f"{policy.max_attempts:,}",
        is_own=own.max_attempts is not None,
    )
    backoff = PolicyRule(
        label=_("Retry delay"),
        text=_backoff(policy),
        is_own=own.backoff_ms is not None or own.backoff_function is not None,
        is_code=policy.backoff_function is not None,
    )
    errors = _retried_errors(policy, own)
    timeout = PolicyRule(
        label=_("Time limit"),
        text=_("No limit") if policy.timeout_ms is None else span(policy.timeout_ms),
        is_own=own.timeout_ms is not None,
    )
    return attempts, backoff, errors, timeout, *_optional_rules(own)


def _optional_rules(own: TaskOptions) -> Iterator[PolicyRule]:
    if own.unique is not None:
        yield PolicyRule(label=_("Unique key"), text=own.unique.text, is_own=True, is_code=True)
    if own.expires_ms is not None:
        yield PolicyRule(label=_("Expires after"), text=span(own.expires_ms), is_own=True)
    if own.on_failure is not None:
        handler = own.on_failure.module_path
        yield PolicyRule(label=_("Failure handler"), text=handler, is_own=True, is_code=True)


def _backoff(policy: TaskPolicy) -> str:
    if (function := policy.backoff_function) is not None:
        return f"{getattr(function, '__name__', type(function).__name__)}()"
    if policy.backoff_ms == 0 or policy.backoff_ms >= policy.backoff_max_ms:
        return span(min(policy.backoff_ms, policy.backoff_max_ms))
    longest = span(policy.backoff_max_ms).replace(" ", "\N{NO-BREAK SPACE}")
    return _("{first}, doubling up to {longest}").format(
        first=span(policy.backoff_ms), longest=longest
    )


def _retried_errors(policy: TaskPolicy, own: TaskOptions) -> PolicyRule:
    is_code = False
    if policy.max_attempts == 1:
        text = _("No errors")
    elif not policy.retry_on:
        text = _("Only a crash of the worker")
    elif BaseException in policy.retry_on:
        text = _("All errors")
    else:
        text = ", ".join(kind.__name__ for kind in policy.retry_on)
        is_code = True
    is_own = own.retry_on is not None
    return PolicyRule(label=_("Retried errors"), text=text, is_own=is_own, is_code=is_code)
