"""The verdict pages, which show whether each guarantee holds."""
