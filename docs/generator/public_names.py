"""Which names are public."""

import inspect
from importlib import import_module

#: Members without an underscore that only Concord or Django calls.
INTERNAL_MEMBERS = """
    Entry acquisition after_decision apply_async apply_entry await_answer bind_tiers check
    check_holders confirmed_until database_backwards database_forwards describe enlisted
    extend_for_reentry fast_path_copies from_db get_fieldsets get_or_set_steps given has_left_store
    heartbeat ignores_outages in_thread is_in_store is_inherited is_releasing is_renewing
    is_unconfirmed joined known_loss lock_store lost_error mark_lost mark_removed may_be_renewed
    merge_inplace migration_name_fragment name_of needs_release needs_reports not_owner_error
    note_report note_silence notify_watchers outage_errors publisher raise_if_lost read_confirmation
    references_model release_in_store reset_after_fork schedule_changed state_forwards stored tick
    tiers_class trusted_until update_lease use
""".split()  # noqa: SIM905
#: Callers construct these and dataclasses. They get other classes from a function or from Django.
CONSTRUCTED = {"CoordinationError", "FenceTrigger", "Membership", "Message", "SessionTicket"}


def public_names(selection: str) -> tuple[str, list[str]]:
    """Return the module and the names that `MODULE [NAME ...]` selects, in that order.

    A final `*`, or no name, stands for the module's other public names.
    """
    path, *names = selection.split()
    if names and names[-1] != "*":
        return path, names
    exported = getattr(import_module(path), "__all__", None) or defined_classes(path)
    return path, list(dict.fromkeys([*names[:-1], *exported]))


def defined_classes(path: str) -> list[str]:
    members = vars(import_module(path)).items()
    return [
        name
        for name, value in members
        if inspect.isclass(value) and value.__module__ == path and not name.startswith("_")
    ]
