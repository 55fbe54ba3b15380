"""Checks keyword arguments, so that an error names the user's call and not a native one."""

from collections.abc import Mapping

from ._native import NewMessage
from ._types import Body, SendOptions


def check_options(call: str, options: Mapping[str, object], expected: type) -> None:
    """`expected` is the `TypedDict` of the options."""
    for name, value in options.items():
        if name not in expected.__annotations__:
            raise TypeError(f"{call}() has no option `{name}`; it takes {', '.join(expected.__annotations__)}")
        if name == "where" and isinstance(value, str):
            raise TypeError(f"{call}() takes a list of conditions; write where=[{value!r}]")
        if name == "backoff" and value is not None and not (isinstance(value, tuple) and len(value) == 2):
            raise TypeError(f"{call}() takes the first and the longest delay, as in backoff=(1, '5m'), not {value!r}")


def new_message(call: str, body: Body, options: SendOptions) -> NewMessage:
    try:
        return NewMessage(body, **options)
    except TypeError as error:
        refusal = error
    check_options(call, options, SendOptions)
    raise refusal
