"""Find results in a rendered page without depending on their wording."""

import re

ERROR_BANNER = 'data-s="bad" role="status"'
"""The attributes of the message that a failed action leaves on the next page."""


def navigation_count(html: str, key: str) -> int:
    """Return the count that the page displays next to a navigation entry."""
    match = re.search(rf'data-rail="{key}" data-icon="\w+"><svg.*?</svg>(\d+)<', html)
    return int(match[1]) if match else 0


def compact(html: str) -> str:
    """Return the markup without the line breaks and indentation next to its tags."""
    return re.sub(r"(?<=>)\n\s*|\n\s*(?=<)", "", html)
