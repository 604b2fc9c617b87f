"""`manage.py concord run`: chooses the background processes, starts them and keeps them running."""
