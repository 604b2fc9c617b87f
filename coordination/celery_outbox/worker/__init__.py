"""The worker's side: claims the row of each message, renews its lease and ends it."""
