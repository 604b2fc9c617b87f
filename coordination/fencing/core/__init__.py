"""The pure value types of fenced values."""
