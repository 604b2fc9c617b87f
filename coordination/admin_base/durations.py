"""Formats a duration in the active language, for the admin and the dashboard."""

from django.utils.translation import gettext as _


def duration(ms: int) -> str:
    """Format milliseconds as `0.4 s`, `2 min 18 s`, `1 h 51 min` or `3 d 4 h`."""
    seconds = max(0, ms) / 1000
    if seconds < 60:
        return _("{seconds} s").format(seconds=f"{seconds:.1f}")
    minutes, hours = int(seconds) // 60, int(seconds) // 3_600
    if minutes < 60:
        return _("{minutes} min {seconds} s").format(minutes=minutes, seconds=int(seconds) % 60)
    if hours < 24:
        return _("{hours} h {minutes} min").format(hours=hours, minutes=minutes % 60)
    return _("{days} d {hours} h").format(days=hours // 24, hours=hours % 24)
