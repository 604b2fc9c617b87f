"""The summary of commits by name."""
