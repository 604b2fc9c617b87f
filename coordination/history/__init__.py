"""Roll-ups of the rates and levels of every primitive, for charts of up to 30 days."""
