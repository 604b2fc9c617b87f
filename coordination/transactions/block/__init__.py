"""`distributed_atomic()`: commits the open transactions of ordinary Django code as branches."""
