"""List the in-doubt branches, or commit, abort, retry or explain a transaction."""

from argparse import ArgumentParser
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from django.core.management.base import CommandError
from django.utils import translation

from coordination.base.admin.reasons import require_reason
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.connecting import one_line
from coordination.exceptions import InvalidArgument
from coordination.management.command_origin import command_origin
from coordination.management.output import add_json_argument, write_report
from coordination.security.audit.actions import Action
from coordination.security.audit.api import record_refusal, system_user
from coordination.transactions import operations
from coordination.transactions.core import branch_names
from coordination.transactions.core.types import Outcome
from coordination.transactions.deciding import lookup
from coordination.transactions.diagnostics import prepared_scan, stuck_transactions
from coordination.transactions.diagnostics.remaining_work import RemainingWork, RemainingWorkCheck
from coordination.transactions.recovery import manual_steps, open_holds
from coordination.transactions.stores.backends import store

NO_ROW = "no transaction row: --orphan finishes such branches as their sibling branches finished"


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "gid", nargs="?", help="Id of the transaction. Omit it to list all in-doubt branches."
    )
    actions = parser.add_mutually_exclusive_group()
    actions.add_argument(
        "--commit",
        dest="outcome",
        action="store_const",
        const=Outcome.COMMITTED,
        help="Commit the transaction, unless it is already decided. An external pivot without a "
        "result then counts as done.",
    )
    actions.add_argument(
        "--abort",
        dest="outcome",
        action="store_const",
        const=Outcome.ABORTED,
        help="Abort the transaction, unless it is already decided.",
    )
    actions.add_argument(
        "--retry",
        action="store_true",
        help="Finish the transaction's prepared branches now, and request its other steps.",
    )
    actions.add_argument(
        "--retry-all",
        action="store_true",
        help="Retry all waiting transactions now, for example after an outage.",
    )
    actions.add_argument(
        "--acknowledge",
        action="store_true",
        help="Confirm that you have repaired the transaction's heuristic outcome.",
    )
    actions.add_argument(
        "--done-by-hand",
        type=int,
        metavar="BRANCH",
        help="Stop retrying the compensation, confirm or cancel of this branch number, because "
        "you do its work yourself.",
    )
    actions.add_argument(
        "--explain",
        action="store_true",
        help="Show the transaction's outcome, and what it is waiting for. Changes nothing.",
    )
    parser.add_argument(
        "--orphan",
        action="store_true",
        help="Finish the branches of a transaction whose row or deciding database was lost. "
        "Without a gid, finish all such transactions, each with the outcome of its already "
        "finished branches.",
    )
    parser.add_argument(
        "--reason", default="", help="Reason to record in the history (at least ten characters)."
    )
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> None:
    """Run the requested action and print its result. Raises CommandError or CoordinationError."""
    with command_origin(), translation.override(None):
        result = _run_action(options)
    write_report(options, result, _as_lines)
    if "incomplete" in result and not result["in_doubt"]:  # that must not pass as an all-clear
        raise CommandError(f"The list is incomplete: {result['incomplete']}", returncode=2)


def _report(remaining: RemainingWork) -> dict[str, Any]:
    fields = {"locked": sorted(remaining.locked), "remaining": str(remaining.details)}
    return {key: value for key, value in fields.items() if value}


def _run_action(options: Mapping[str, Any]) -> dict[str, Any]:
    gid, actor = options["gid"], system_user()
    if options["retry_all"]:
        check = RemainingWorkCheck()
        count = operations.retry_all_now(
            actor=actor, reason=_reason(options, Action.RETRY_ALL_TRANSACTIONS), check=check
        )
        return {"retried": count} | _report(check.found)
    has_action = (
        options["outcome"] or options["retry"] or options["explain"] or options["acknowledge"]
    )
    if gid is None and (has_action or options["done_by_hand"] is not None):
        raise CommandError(
            "The requested action needs a transaction. Pass its id (gid) as an argument."
        )
    if gid is None and options["orphan"]:
        resolved = operations.resolve_orphans(
            actor=actor, reason=_reason(options, Action.RESOLVE_ORPHAN)
        )
        return {"orphans": [asdict(each) for each in resolved]}
    if gid is None:
        return _listing()
    check = RemainingWorkCheck(gid)
    return _act_on(gid, actor, options, check) | _report(check.found)


def _listing() -> dict[str, Any]:
    """List the prepared branches and holds that can be read, and say what could not be."""
    found = prepared_scan.scan()
    errors = dict(found.unreadable)
    branches: list[dict[str, Any]] = [
        {
            "branch": branch.name,
            "gid": branch.gid,
            "database": branch.using,
            "prepared_s": round(branch.age_s, 1),
        }
        for branch in found.branches
        if not branch.name.startswith(branch_names.PREFIX)
    ]
    holds, unreachable = open_holds.list_holds()
    held = [hold._asdict() for hold in holds]
    try:
        _add_outcomes(branches + held)
    except DATABASE_ERRORS as error:
        errors.setdefault(store().using, one_line(error))
        for entry in branches + held:
            entry.update(outcome=None, row=None, waits_for=[store().using])
    branches += _branches_of_blocks({branch.using for branch in found.branches})
    listing: dict[str, Any] = {"in_doubt": branches, "held": held, "unseen": unreachable}
    if errors:
        listing["incomplete"] = "; ".join(errors.values())
    return listing


def _add_outcomes(entries: list[dict[str, Any]]) -> None:
    snapshots = store().snapshots({entry["gid"] for entry in entries})
    outcomes = {snapshot.gid: snapshot.outcome for snapshot in snapshots}
    for entry in entries:
        entry.update(outcome=outcomes.get(entry["gid"]), row=entry["gid"] in outcomes)


def _branches_of_blocks(aliases: set[str]) -> list[dict[str, Any]]:
    return [
        {
            "branch": part.prepared_as,
            "gid": commit.gid,
            "database": part.alias,
            "prepared_s": round(commit.age_ms / 1000, 1),
            "outcome": commit.outcome,
            "row": not commit.lost,
            "waits_for": [other.alias for other in commit.in_the_way],
        }
        for commit in lookup.unfinished(aliases)
        for part in commit.prepared
    ]


def _act_on(
    gid: str, actor: str, options: Mapping[str, Any], check: RemainingWorkCheck
) -> dict[str, Any]:
    if (branch := options["done_by_hand"]) is not None:
        operations.mark_done_by_hand(
            gid, branch=branch, actor=actor, reason=_reason(options, Action.MARK_DONE_BY_HAND)
        )
        return {"gid": gid, "done_by_hand": branch}
    if options["retry"]:
        count = operations.retry_now(
            [gid], actor=actor, reason=_reason(options, Action.RETRY_TRANSACTION), check=check
        )
        return {"gid": gid, "retried": count}
    if options["explain"]:
        progress, explanation = stuck_transactions.diagnose(gid)
        candidates = [] if progress.is_plain_block else manual_steps.candidates(gid)
        steps = {each.seq: each.participant for each in candidates}
        return {
            "gid": gid,
            "outcome": progress.outcome,
            "waits": explanation.sentence,
            "holds_up": [r.sentence for r in explanation.radius],
        } | ({"can_be_done_by_hand": steps} if steps else {})
    if options["acknowledge"]:
        count = operations.acknowledge(
            gid, actor=actor, reason=_reason(options, Action.ACKNOWLEDGE_TRANSACTION)
        )
        return {"gid": gid, "acknowledged": count}
    if options["outcome"] is None:
        choices = "--commit, --abort, --retry, --done-by-hand, --acknowledge or --explain"
        raise CommandError(f"Specify an action for the transaction: {choices}.")
    if options["orphan"]:
        finished = operations.resolve_orphan(
            gid,
            outcome=options["outcome"],
            actor=actor,
            reason=_reason(options, Action.RESOLVE_ORPHAN),
            check=check,
        )
        return {"gid": gid, "outcome": options["outcome"], "ended": finished}
    resolution = operations.resolve(
        gid,
        outcome=options["outcome"],
        actor=actor,
        reason=_reason(options, Action.RESOLVE_TRANSACTION),
        check=check,
    )
    return {"gid": gid, "outcome": resolution.outcome, "changed": resolution.changed}


def _reason(options: Mapping[str, Any], action: Action) -> str:
    """Return the value of `--reason`. Raises CommandError if it is missing or too short."""
    reason: str = options["reason"]
    try:
        require_reason(reason)
    except InvalidArgument as error:
        record_refusal(
            action,
            object="transaction",
            name=options["gid"],
            actor=system_user(),
            reason=reason,
            cause=error,
        )
        raise CommandError(f"This action needs --reason '...': {error}") from error
    return reason


def _as_lines(result: dict[str, Any]) -> list[str]:
    if "orphans" in result:
        lines = [
            f"{each['gid']}  {each['outcome'] or 'not changed'}  {each['ended']} branches "
            f"finished  {each['because']}"
            for each in result["orphans"]
        ]
        return lines or ["No orphaned branches were found."]
    if "waits" in result:
        result = result | {"outcome": result["outcome"] or "not known yet"}
    if locked := result.get("locked"):
        result = result | {"locked": ", ".join(locked)}
    if "in_doubt" not in result:
        return [f"{key}: {value}" for key, value in result.items()]
    lines = [
        f"{each['branch']}  in {each['database']}  prepared {each['prepared_s']:g} s ago  "
        + _outcome_text(each)
        for each in result["in_doubt"]
    ]
    lines += [
        f"{each['branch']}  holds {each['amount']} of {each['kind']} {each['name']} on "
        f"{each['store']}  {_outcome_text(each)}"
        for each in result["held"]
    ]
    lines += [f"store {alias} is unreachable: {reason}" for alias, reason in result["unseen"]]
    if "incomplete" in result:
        lines.append(f"Other branches could not be listed: {result['incomplete']}")
    return lines or ["No branches are in doubt."]


def _outcome_text(each: Mapping[str, Any]) -> str:
    if aliases := each.get("waits_for"):
        return f"{each['outcome'] or 'outcome unknown'}, waits for database {', '.join(aliases)}"
    return str(each["outcome"] or ("undecided" if each["row"] else NO_ROW))
