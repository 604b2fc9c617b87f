"""Describes the data to which changed settings no longer lead."""

from dataclasses import asdict
from typing import Final

from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

from coordination.health.abandoned.history import AbandonedData
from coordination.health.causes import Cause, HealthStatus
from coordination.health.findings import PageLink, ProblemDescription, RawProblem
from coordination.health.rules.definitions import CauseDefinition, Params, RuleSet
from coordination.health.rules.loss_problems import lost_text
from coordination.health.rules.text_parts import concord_command
from coordination.translatable import Text, join_sentences

CHECK_ID: Final = "concord.W183"
_CONSEQUENCES: Final = {
    "counters": _("In another store, counters start again."),
    "locks": _("In another store, held locks are free."),
    "messages": _("In another store, the queues are empty."),
}


def abandoned_problem(data: AbandonedData) -> RawProblem:
    """Return the health problem for one store's abandoned data."""
    return RawProblem(
        cause=Cause.DATA_ABANDONED,
        subject=data.store,
        status=HealthStatus.DEGRADED,
        params=asdict(data),
    )


def _describe(subject: str, params: Params) -> ProblemDescription:
    if params.get("counts"):
        title = _("Changed settings have left data behind in store {name}")
    else:
        title = _("Changed settings may have left data behind in store {name}")
    if params.get("is_listed"):
        fix = _("Set DEFAULT or ROUTES so that these names use {store} again.")
    else:
        fix = _("Put {store} back into STORES, and set DEFAULT or ROUTES to lead to it.")
    address = params.get("address")
    store = f"'{subject}' ({address})" if address else f"'{subject}'"
    return ProblemDescription(
        format_lazy(title, name=subject),
        _effect(params),
        join_sentences(
            format_lazy(fix, store=store),
            _("If the change is intended, move the data that you still need, and acknowledge it."),
        ),
        concord_command("losses"),
        link=PageLink(_("Review and acknowledge"), "incidents", "losses/"),
    )


def _effect(params: Params) -> Text:
    sentences: list[Text] = []
    if counts := params.get("counts"):
        if params.get("is_partial"):
            text = _("STORES, DEFAULT and ROUTES no longer lead to at least {things}.")
        else:
            text = _("STORES, DEFAULT and ROUTES no longer lead to {things}.")
        sentences.append(format_lazy(text, things=lost_text(counts)))
    if names := params.get("names"):
        sentences.append(format_lazy(_("The names include {names}."), names=", ".join(names)))
    if params.get("is_unchecked"):
        sentences.append(_("Concord could not check what the store holds now."))
    sentences += [text for kind, text in _CONSEQUENCES.items() if not counts or kind in counts]
    return join_sentences(*sentences)


RULES: Final = RuleSet(causes={Cause.DATA_ABANDONED: CauseDefinition(_describe, check_id=CHECK_ID)})
