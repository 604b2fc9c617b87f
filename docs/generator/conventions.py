"""Leaves out of an entry what the top of the API reference says of all entries."""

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


def without_conventions(description: str) -> str:
    """Return a function's Markdown without the arguments and sentences that the page states."""
    text = "\n".join(line for line in description.split("\n") if line not in ARGUMENTS)
    for sentence in SENTENCES:
        text = re.sub(f" ?{sentence}", "", text)
    return "\n\n".join(filter(None, text.split("\n\n")))
