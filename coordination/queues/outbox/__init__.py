"""The transactional outbox: messages saved in a database transaction and relayed after commit."""
