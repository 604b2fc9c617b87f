"""Leaves out of an entry what the top of the API reference, or the entry's guide, says."""

import re

ARGUMENTS = (
    r"- `name`: a str, int, UUID or path. Its text is 1 to 200 bytes, without `{}*\`.",
    "- `name`: As for `lock()`.",
    "- `using`: the store's alias. The default comes from the ROUTES setting.",
    "- `using`: the store's alias. By default, the ROUTES setting chooses it.",
)
SENTENCES = (
    r"Raises InvalidName, InvalidArgument or NotSupportedByStore\.",
    r"Raises InvalidArgument, InvalidName or NotSupportedByStore\.",
    r"(This does|Does) no I/O\.",
    r"The (store is|stores are) not contacted until [^.]+\.",
)
#: Their docstrings repeat a guide, for readers in an editor.
EXPLAINED_IN_GUIDES = """
    TCC Saga FencedModel FencedQuerySet VersionedModel VersionedAdmin VersionedFormMixin
    VersionedInline VersionedSerializerMixin WriteNotifyCache Membership Ring Sandbox
    periodic throttle_logins
""".split()  # noqa: SIM905


def without_explanation(name: str, description: str) -> str:
    """Return only an entry's summary, arguments and errors, if a guide explains the rest."""
    if name not in EXPLAINED_IN_GUIDES:
        return description
    summary, *others = description.split("\n\n")
    return "\n\n".join([summary, *(block for block in others if block.startswith("- "))])


def without_conventions(description: str) -> str:
    """Return a function's Markdown without the arguments and sentences that the page states."""
    text = "\n".join(line for line in description.split("\n") if line not in ARGUMENTS)
    for sentence in SENTENCES:
        text = re.sub(f" ?{sentence}", "", text)
    return "\n\n".join(filter(None, text.split("\n\n")))
