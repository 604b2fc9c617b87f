"""Pure cache logic: value types, Pub/Sub messages, staleness measurement and audit findings."""
