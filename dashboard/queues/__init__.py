"""The queue list, and the detail pages of a queue and of a message."""
