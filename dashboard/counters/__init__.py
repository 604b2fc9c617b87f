"""The counter list and the detail page of a counter."""
