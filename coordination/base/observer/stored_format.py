"""The version of the format in which the observers store events and records.

An observer would mistake history that it cannot read for lost history. A release that changes the
format therefore raises the cursor `format` first; coordination/migrations/README.md has the steps.
Without that row, the format is 1.
"""

from typing import Final

READABLE_FORMAT: Final = 1
"""The newest format that this release reads. Format 1 is the packed history of 0.4."""
NOTICE_S: Final = 3.0
"""An observer starts no step unless it has read the stored format within this time."""
STANDBY_CURSOR: Final = "format-standby"
"""A waiting observer renews this cursor while no running observer can read the stored format."""

STORED_FORMAT: Final = "coalesce((SELECT seq FROM concord_cursor WHERE name = 'format'), 1)"
FORMAT_FENCE: Final = f"1 / ({STORED_FORMAT} <= {READABLE_FORMAT})::int = 1"
"""A condition that aborts its transaction on a newer format, as a moved cursor does.

It keeps an observer that was frozen in the middle of a step from saving its conclusions.
"""
