"""The errors of RabbitMQ connections and channels."""

from coordination.exceptions import CoordinationError

NOT_FOUND, ACCESS_REFUSED, PRECONDITION_FAILED = 404, 403, 406


class RabbitMQLost(CoordinationError):
    """No connection or channel could be opened, or it closed before the reply arrived."""


class RabbitMQRefused(CoordinationError):
    """RabbitMQ rejected a request and closed the channel. The request was not applied."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"RabbitMQ refused: {code} {text}", reason=text)
        self.status = code
        """The AMQP reply code: 403 access refused, 404 not found, 405 locked, 406 mismatch."""
