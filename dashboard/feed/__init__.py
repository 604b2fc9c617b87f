"""Live page updates: one event reader per web process, its shared state, and the WebSockets."""
