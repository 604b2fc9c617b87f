"""Pure transaction logic: value types, the engine, commit protocols and the reference model."""
