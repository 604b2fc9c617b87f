"""The error raised for private servers."""


class ServerError(RuntimeError):
    """A server could not be found, installed or started. The message names the fix."""
