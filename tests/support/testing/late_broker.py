"""Makes the real RabbitMQ return requeued and delayed messages late, as a busy one does."""

from coordination.queues.stores.rabbitmq.delivered_messages import Inbox
from coordination.queues.stores.rabbitmq.publisher import ConfirmingPublisher
from coordination.runtime import clock


def redeliver_late(monkeypatch, seconds=1):
    delay = ConfirmingPublisher.delay
    give_back = Inbox.give_back

    def delay_longer(publisher, envelope, delay_ms, **options):
        delay(publisher, envelope, delay_ms + seconds * 1000, **options)

    def give_back_later(inbox, unacked):
        due = clock.monotonic() + seconds
        inbox._store.call_at(object(), due, lambda: give_back(inbox, unacked))

    monkeypatch.setattr(ConfirmingPublisher, "delay", delay_longer)
    monkeypatch.setattr(Inbox, "give_back", give_back_later)
