"""Formats a duration in the active language, for the admin and the dashboard."""

from django.utils.translation import gettext as _


def span(ms: int) -> str:
    """Format milliseconds as `40 ms` or `1.2 s`."""
    return _("{milliseconds} ms").format(milliseconds=ms) if ms < 1000 else duration(ms)


def exact_duration(ms: int) -> str:
    """Format a configured duration without rounding, as `250 ms`, `1.5 s` or `1 h 30 min`."""
    if ms < 1000:
        return span(ms)
    minutes, rest_ms = divmod(ms, 60_000)
    hours, minutes = divmod(minutes, 60)
    days, hours = divmod(hours, 24)
    parts = (
        days and _("{days} d").format(days=days),
        hours and _("{hours} h").format(hours=hours),
        minutes and _("{minutes} min").format(minutes=minutes),
        rest_ms and _("{seconds} s").format(seconds=f"{rest_ms / 1000:g}"),
    )
    return " ".join(part for part in parts if part)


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
