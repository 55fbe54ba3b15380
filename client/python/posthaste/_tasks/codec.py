"""JSON in which values keep their types. A type that JSON lacks is an object with one key, which begins with `$`."""

import base64
import json
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from .._types import encode_json


def encode(value: object) -> str:
    return encode_json(_to_json(value))


def is_encodable(value: Any) -> bool:
    kind = type(value)
    if kind is dict:
        return all(map(is_encodable, value.items()))
    return all(map(is_encodable, value)) if kind in (list, tuple) else kind in TYPES


def _to_json(value: Any) -> object:
    kind = type(value)
    if kind in _SCALARS:
        return value
    if kind is list:
        return [_to_json(it) for it in value]
    if kind is dict and all(type(key) is str and not key.startswith("$") for key in value):
        return {key: _to_json(it) for key, it in value.items()}
    if kind not in _TAGGED:
        known = ", ".join(it.__name__ for it in (*_SCALARS, list, *_TAGGED))
        raise TypeError(
            f"a task cannot take a value of type {kind.__name__}; pass an id, or convert it to one of {known}; an "
            "enum, a dataclass, a set or a Pydantic model needs an annotation on its parameter"
        )
    return {_tag(kind): _to_json(_TAGGED[kind][0](value))}


def _from_json(value: dict[str, Any]) -> object:
    if len(value) == 1:
        [(key, content)] = value.items()
        if key in _DECODERS:
            return _DECODERS[key](content)
        if key.startswith("$"):
            raise ValueError(f"unknown type {key!r}")
    return value


def _tag(kind: type) -> str:
    return "$" + kind.__name__.lower()


def _write_time(value: datetime | time) -> str:
    """With the name of its time zone, as in RFC 9557. pytz calls that `zone`."""
    zone = getattr(value.tzinfo, "key", None) or getattr(value.tzinfo, "zone", None)
    return value.isoformat() + (f"[{zone}]" if zone and zone != "UTC" else "")


def _read_datetime(text: str) -> datetime:
    text, _, zone = text.removesuffix("]").partition("[")
    value = datetime.fromisoformat(text)
    if not zone:
        return value
    # The offset tells apart the two readings of a time that occurs twice, or not at all.
    readings = (value.replace(tzinfo=ZoneInfo(zone), fold=fold) for fold in (0, 1))
    fitting = (it for it in readings if value.tzinfo is None or it.utcoffset() == value.utcoffset())
    return next(fitting, None) or value.astimezone(ZoneInfo(zone))


def _read_time(text: str) -> time:
    text, _, zone = text.removesuffix("]").partition("[")
    return time.fromisoformat(text).replace(tzinfo=ZoneInfo(zone)) if zone else time.fromisoformat(text)


_SCALARS: tuple[type, ...] = (str, int, float, bool, type(None))
_TAGGED: dict[type, tuple[Callable[[Any], object], Callable[[Any], object]]] = {
    dict: (lambda it: [list(pair) for pair in it.items()], dict),
    tuple: (list, tuple),
    bytes: (lambda it: base64.b64encode(it).decode(), lambda it: base64.b64decode(it, validate=True)),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    datetime: (_write_time, _read_datetime),
    date: (date.isoformat, date.fromisoformat),
    time: (_write_time, _read_time),
    timedelta: (lambda it: [it.days, it.seconds, it.microseconds], lambda it: timedelta(*it)),
}
TYPES = frozenset({*_SCALARS, list, *_TAGGED})
_DECODERS = {_tag(kind): decoder for kind, (_, decoder) in _TAGGED.items()}

decode = json.JSONDecoder(object_hook=_from_json).decode
