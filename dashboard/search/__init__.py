"""The search behind the top bar and the command palette."""
