"""Builds batches and transactions, for both APIs."""

from collections.abc import Iterable
from typing import Self, Unpack

from ._errors import FailedPreconditionError
from ._native import Call, Connection, Message, NewMessage, Receipt
from ._types import Body, SendOptions


def batch_of(messages: Iterable[Body | NewMessage]) -> list[NewMessage]:
    if isinstance(messages, str | bytes | dict):
        raise TypeError(f"expected a list of messages, not one {type(messages).__name__}")
    return [it if isinstance(it, NewMessage) else NewMessage(it) for it in messages]


class TransactionBuilder:
    def __init__(self) -> None:
        self._inputs: list[Message] = []
        self._outputs: list[tuple[str, bool, NewMessage]] = []
        self._is_submitted = False

    def ack(self, *messages: Message) -> Self:
        """Adds acknowledgements. If one of their leases is lost, the commit raises `LeaseLostError`."""
        self._check_open()
        for message in messages:
            Message._require_commit(message)
        self._inputs += messages
        return self

    def send(self, queue: str, body: Body, **options: Unpack[SendOptions]) -> Self:
        """Adds a message for a queue."""
        self._check_open()
        self._outputs.append((queue, False, NewMessage(body, **options)))
        return self

    def publish(self, topic: str, body: Body, **options: Unpack[SendOptions]) -> Self:
        """Adds a message for a topic, which must exist."""
        self._check_open()
        self._outputs.append((topic, True, NewMessage(body, **options)))
        return self

    def _submit(self, connection: Connection) -> Call[list[Receipt]]:
        self._check_open()
        self._is_submitted = True
        return connection.commit(self._inputs, self._outputs)

    def _check_open(self) -> None:
        if self._is_submitted:
            raise FailedPreconditionError("commit() was already called on this transaction; begin a new one")
