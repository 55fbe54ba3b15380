"""Builds batches and transactions, for both APIs."""

from collections.abc import Iterable
from typing import Self, Unpack

from ._errors import FailedPreconditionError
from ._job_scope import JobScope
from ._native import Call, Connection, Message, NewMessage, Receipt
from ._options import new_message
from ._types import Body, SendOptions


def batch_of(messages: Iterable[Body | NewMessage]) -> list[NewMessage]:
    if isinstance(messages, str | bytes | dict):
        raise TypeError(f"expected a list of messages, not one {type(messages).__name__}")
    return [it if isinstance(it, NewMessage) else NewMessage(it) for it in messages]


class TransactionBuilder:
    def __init__(self) -> None:
        self._inputs: list[Message] = []
        self._outputs: list[tuple[str, bool, NewMessage]] = []
        self._has_ended = False
        self._scope = JobScope.current()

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
        self._outputs.append((queue, False, new_message("send", body, options)))
        return self._with_output()

    def publish(self, topic: str, body: Body, **options: Unpack[SendOptions]) -> Self:
        """Adds a message for a topic, which must exist."""
        self._check_open()
        self._outputs.append((topic, True, new_message("publish", body, options)))
        return self._with_output()

    def discard(self) -> None:
        """Ends the transaction without effect. A job fails if it neither commits nor discards one."""
        self._has_ended = True
        if self._scope:
            self._scope.open_transactions.discard(self)

    def _with_output(self) -> Self:
        if self._scope:
            self._scope.open_transactions.add(self)
        return self

    def _submit(self, connection: Connection) -> Call[list[Receipt]]:
        self._check_open()
        self.discard()
        return connection.commit(self._inputs, self._outputs)

    def _check_open(self) -> None:
        if self._has_ended:
            raise FailedPreconditionError(
                "discard() or commit() was already called on this transaction; begin a new one"
            )
