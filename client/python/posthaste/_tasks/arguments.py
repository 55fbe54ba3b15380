"""Enums, dataclasses, sets and Pydantic models as arguments. They travel as plain data, and annotations restore them."""

import dataclasses
import functools
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from .._signatures import signature_of
from . import codec

_UNRESOLVED = object()
_FROM_TEXT: dict[object, Callable[[str], object]] = {
    datetime: datetime.fromisoformat,
    date: date.fromisoformat,
    time: time.fromisoformat,
    UUID: UUID,
    Decimal: Decimal,
}
_JSON_TYPES: dict[type, type] = {it: it for it in (bool, int, float, str, dict, list)}
_JSON_TYPES |= dict.fromkeys((tuple, set, frozenset), list)

Arguments = tuple[Sequence[Any], dict[str, Any]]


class ConversionError(TypeError):
    """Names a parameter and its type, but no value."""


class Parameters:
    """The annotations of a function, which are resolved at their first use."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function

    def flatten(self, args: Sequence[Any], kwargs: dict[str, Any]) -> Arguments:
        """Raises `TypeError` unless each argument would arrive as it is."""

        def flatten_checked(name: str, annotation: object, value: object) -> object:
            if annotation is inspect.Parameter.empty:
                return value
            plain = flatten(value)
            if annotation is _UNRESOLVED or not codec.is_encodable(plain):
                return plain
            arrived = _restore_argument(name, annotation, plain, False)
            # Plain data may arrive as the type that it describes.
            if not codec.is_encodable(value) and not _is_same(value, arrived):
                raise TypeError(
                    f"the argument `{name}` of type {type(value).__name__} would not arrive as it is; annotations "
                    "restore only the exact type of an enum, a dataclass, a set or a Pydantic model with plain fields, "
                    "also within a list, a tuple, a dict or an unambiguous union"
                )
            return plain

        is_plain = not self._restored and codec.is_encodable([*args, *kwargs.values()])
        return (args, kwargs) if is_plain else self._map(flatten_checked, args, kwargs)

    def restore(self, args: Sequence[Any], kwargs: dict[str, Any], *, is_foreign: bool = False) -> Arguments:
        """Foreign data is any JSON, so it has dates as text, fractions as `Decimal`, and may have further fields."""
        if not self._restored and not is_foreign:
            return args, kwargs
        return self._map(functools.partial(_restore_argument, is_foreign=is_foreign), args, kwargs)

    def flatten_result(self, value: object) -> object:
        """Without an annotation that restores it, a return value arrives as plain data."""
        plain = flatten(value)
        if codec.is_encodable(plain):
            self.restore_result(plain)
        return plain

    def restore_result(self, value: object) -> object:
        try:
            return _restore(self._result_annotation, value, False) if _is_restored(self._result_annotation) else value
        except Exception as error:
            raise ConversionError(f"the result is not a valid {self._result_annotation}") from error

    def excludes_none_as_result(self) -> bool:
        kind, _ = _parts(self._result_annotation)
        open_kinds = (types.NoneType, object, Any, types.UnionType, typing.Union, typing.Annotated, inspect.Signature.empty)
        return isinstance(kind, type) and kind not in open_kinds

    def has(self, name: str) -> bool:
        it = self._signature.parameters.get(name)
        return it is not None and it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD)

    def value_of(self, name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> object:
        """A parameter's argument, or else its default, which may be `Parameter.empty`."""
        given: dict[str, object] = {}
        self._map(lambda parameter, _, value: given.setdefault(parameter, value), args, kwargs)
        return given.get(name, self._signature.parameters[name].default)

    def first_annotation(self) -> object:
        return next(iter(self._annotations.values()), None)

    @functools.cached_property
    def _signature(self) -> inspect.Signature:
        return signature_of(self._function, follow_wrapped=True)

    @functools.cached_property
    def _annotations(self) -> dict[str, object]:
        return {name: _resolve(it.annotation, self._scope) for name, it in self._signature.parameters.items()}

    @functools.cached_property
    def _result_annotation(self) -> object:
        return _resolve(self._signature.return_annotation, self._scope)

    @property
    def _scope(self) -> dict[str, Any]:
        function = inspect.unwrap(self._function)
        return getattr(getattr(function, "func", function), "__globals__", {})

    @functools.cached_property
    def _restored(self) -> set[str]:
        return {name for name, it in self._annotations.items() if _is_restored(it)}

    def _map(
        self, change: Callable[[str, object, Any], object], args: Sequence[Any], kwargs: dict[str, Any]
    ) -> Arguments:
        parameters = self._signature.parameters.values()
        positions = [it.name for it in parameters if it.kind <= it.POSITIONAL_OR_KEYWORD]
        keywords = {it.name for it in parameters if it.kind in (it.POSITIONAL_OR_KEYWORD, it.KEYWORD_ONLY)}
        rest = {it.kind: it.name for it in parameters}
        # A decorator supplies the first arguments that are missing.
        required = [
            it for it in parameters if it.name in positions and it.default is it.empty and it.name not in kwargs
        ]
        positions = positions[max(0, len(required) - len(args)) :]
        positions += [rest.get(inspect.Parameter.VAR_POSITIONAL, "")] * (len(args) - len(positions))

        def one(name: str, value: object) -> object:
            return change(name, self._annotations.get(name, inspect.Parameter.empty), value)

        others = rest.get(inspect.Parameter.VAR_KEYWORD, "")
        changed = {name: one(name if name in keywords else others, it) for name, it in kwargs.items()}
        return [one(name, it) for name, it in zip(positions, args)], changed


def flatten(value: Any, leaf: Callable[[Any], object] = lambda it: it, *, is_complete: bool = False) -> object:
    """The value in the types of `codec`. `leaf` converts any other type. Unset fields stay unset, unless complete."""
    if type(value) in codec.TYPES and not isinstance(value, dict | list | tuple):
        return value
    each = functools.partial(flatten, leaf=leaf, is_complete=is_complete)
    if isinstance(value, Enum):
        return each(value.value)
    if isinstance(value, dict):
        return {each(key): each(it) for key, it in value.items()}
    if isinstance(value, list | set | frozenset):
        return list(map(each, value))
    if isinstance(value, tuple):
        return tuple(map(each, value))
    if _is_model(type(value)):
        fields = value.model_dump(by_alias=True, round_trip=True, exclude=None if is_complete else _unset(value))
        return flatten(fields, sys.modules["pydantic_core"].to_jsonable_python)
    if dataclasses.is_dataclass(type(value)):
        return {it.name: each(getattr(value, it.name)) for it in dataclasses.fields(value) if it.init}
    for base, exact in ((str, str.__str__), (int, int), (float, float)):
        if isinstance(value, base):
            return typing.cast(Callable[[Any], object], exact)(value)
    return leaf(value)


def _unset(value: Any) -> dict[Any, Any]:
    """The fields that the receiver will fill in with the same values, as `exclude` takes them. A tag is not one."""
    if not _is_model(type(value)):
        parts = value.items() if isinstance(value, dict) else enumerate(value if type(value) in (list, tuple) else ())
        return {key: inner for key, it in parts if (inner := _unset(it))}
    if value.__pydantic_root_model__:
        return _unset(value.root)
    fields, found = type(value).model_fields, _unset(dict(value))
    for name in fields.keys() - value.model_fields_set:
        field = fields[name]
        default = field.default_factory() if field.default_factory in (list, dict, set) else field.default
        if typing.get_origin(field.annotation) is not typing.Literal and _is_same(getattr(value, name), default):
            found[name] = True
    return found


def _is_model(kind: object) -> bool:
    pydantic = sys.modules.get("pydantic.main")
    return (
        bool(pydantic)
        and isinstance(kind, type)
        and hasattr(kind, "model_validate")
        and issubclass(kind, getattr(pydantic, "BaseModel", ()))
    )


def _resolve(annotation: object, scope: dict[str, Any]) -> object:
    if annotation is inspect.Parameter.empty:
        return annotation
    try:
        return typing.get_type_hints(types.SimpleNamespace(__annotations__={"it": annotation}), scope)["it"]
    except Exception:  # noqa: BLE001 - an annotation is any expression
        return _UNRESOLVED


@functools.cache
def _field_annotations(kind: type) -> dict[str, object]:
    if typing.is_typeddict(kind):
        module = vars(sys.modules.get(kind.__module__, sys))
        try:
            return typing.get_type_hints(kind, None, {**module, kind.__name__: kind})
        except Exception:  # noqa: BLE001 - an annotation is any expression
            return {}

    def scope(name: str) -> dict[str, Any]:
        owner = next(it for it in reversed(kind.__mro__) if name in vars(it).get("__dataclass_fields__", ()))
        nested = {name: it for name, it in vars(owner).items() if isinstance(it, type)}
        return {**vars(sys.modules.get(owner.__module__, sys)), **nested, kind.__name__: kind}

    return {it.name: _resolve(it.type, scope(it.name)) for it in dataclasses.fields(kind) if it.init}


def _parts(annotation: Any) -> tuple[Any, tuple[Any, ...]]:
    """An annotation's class and arguments, behind any `NewType` or `type` statement."""
    while type(annotation).__name__ in ("NewType", "TypeAliasType"):
        try:
            annotation = getattr(annotation, "__supertype__", None) or annotation.__value__
        except NameError:
            annotation = _UNRESOLVED
    return typing.get_origin(annotation) or annotation, typing.get_args(annotation)


def _is_restored(annotation: object, depth: int = 0) -> bool:
    kind, arguments = _parts(annotation)
    if isinstance(kind, type) and (
        issubclass(kind, Enum | set | frozenset) or dataclasses.is_dataclass(kind) or _is_model(kind)
    ):
        return True
    if typing.is_typeddict(kind):
        arguments = tuple(_field_annotations(kind).values())
    # An alias may refer to itself.
    return isinstance(kind, Enum) or depth < 4 and any(_is_restored(it, depth + 1) for it in arguments)


def _restore_argument(name: str, annotation: object, value: object, is_foreign: bool) -> object:
    try:
        return _restore(annotation, value, is_foreign) if is_foreign or _is_restored(annotation) else value
    except Exception as error:
        shown = annotation.__name__ if isinstance(annotation, type) else annotation
        raise ConversionError(f"the argument `{name}` is not a valid {shown}") from error


def _restore(annotation: object, value: Any, is_foreign: bool) -> object:
    kind, arguments = _parts(annotation)
    if kind in (typing.Union, types.UnionType):
        is_plain = not is_foreign and any(_parts(it)[0] is type(value) and not _is_restored(it) for it in arguments)
        return value if is_plain or value is None else _restore_member(arguments, value, is_foreign)
    if is_foreign and kind in _FROM_TEXT:
        return _FROM_TEXT[kind](str(value))
    plain = _with_floats(value) if is_foreign else value
    if kind is typing.Literal:
        for it in arguments:
            if flatten(it) == plain:
                return it
        raise ValueError(f"expected one of {arguments}")
    if not isinstance(kind, type):
        return plain
    if issubclass(kind, Enum):
        return kind(plain)
    if _is_model(kind):
        return typing.cast(Any, kind).model_validate(
            _with_floats(value, if_exact=True) if is_foreign else value, strict=False
        )
    if dataclasses.is_dataclass(kind):
        variables = dict(zip(getattr(kind, "__parameters__", ()), arguments))
        fields = {name: _bind(it, variables) for name, it in _field_annotations(kind).items()}
        _expect(dict, value)
        known = ((name, it) for name, it in value.items() if name in fields or not is_foreign)
        return kind(**{name: _restore_field(name, fields[name], it, is_foreign) for name, it in known})
    if typing.is_typeddict(kind) and isinstance(value, dict):
        fields = _field_annotations(typing.cast(type, kind))
        return {name: _restore_field(name, fields.get(name), it, is_foreign) for name, it in value.items()}
    if is_foreign and kind is int and type(plain) is float and plain.is_integer():
        return int(value)
    if is_foreign and kind in _JSON_TYPES and (kind, type(value)) != (float, int):
        _expect(_JSON_TYPES[kind], plain)
    if isinstance(value, dict) and issubclass(kind, Mapping) and len(arguments) == 2:
        keys, values = arguments
        if is_foreign and isinstance(keys, type) and issubclass(keys, int):
            value = {int(key): it for key, it in value.items()}
        return {_restore(keys, key, is_foreign): _restore(values, it, is_foreign) for key, it in value.items()}
    if isinstance(value, list | tuple) and issubclass(kind, Iterable):
        is_fixed = kind is tuple and arguments and ... not in arguments
        each = arguments if is_fixed else (arguments[:1] or (Any,)) * len(value)
        items = (_restore(member, it, is_foreign) for member, it in zip(each, value, strict=True))
        return (kind if kind in (set, frozenset, tuple) else type(value))(items)
    return plain


def _with_floats(value: Any, if_exact: bool = False) -> Any:
    if isinstance(value, dict):
        return {key: _with_floats(it, if_exact) for key, it in value.items()}
    if isinstance(value, list):
        return [_with_floats(it, if_exact) for it in value]
    is_float = isinstance(value, Decimal) and (not if_exact or Decimal(repr(float(value))) == value)
    return float(value) if is_float else value


def _bind(annotation: Any, variables: dict[object, object]) -> object:
    """Replaces the type variables of a generic class in the annotation of its field."""
    if isinstance(annotation, typing.TypeVar):
        return variables.get(annotation, annotation)
    free = getattr(annotation, "__parameters__", ()) if variables and typing.get_origin(annotation) else ()
    return annotation[tuple(variables.get(it, it) for it in free)] if free else annotation


def _restore_field(name: str, annotation: object, value: object, is_foreign: bool) -> object:
    try:
        return _restore(annotation, value, is_foreign)
    except Exception as error:
        raise ValueError(f"field `{name}`: {error}") from error


def _expect(kind: type, value: object) -> None:
    if type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}, not {type(value).__name__}")


def _restore_member(members: Sequence[object], value: object, is_foreign: bool) -> object:
    """Of the members of a union that fit, the first that would ignore the fewest fields."""

    def ignored_count(member: object) -> int:
        kind = _parts(member)[0]
        if isinstance(value, dict) and _is_model(kind):
            return len(value.keys() - {it.alias or name for name, it in kind.model_fields.items()})
        if isinstance(value, dict) and isinstance(kind, type) and dataclasses.is_dataclass(kind):
            return len(value.keys() - _field_annotations(kind).keys())
        return sys.maxsize

    failure = None
    for member in sorted(members, key=ignored_count):
        kind = _parts(member)[0]
        try:
            restored = _restore(member, value, is_foreign)
            if (
                not isinstance(kind, type)
                or kind is Any
                or (kind, type(restored)) == (float, int)
                or isinstance(restored, dict if typing.is_typeddict(kind) else kind)
            ):
                return restored
        except Exception as error:  # noqa: BLE001 - raised unless another member fits
            failure = error
    if failure:
        raise failure
    return _with_floats(value) if is_foreign else value


def _is_same(sent: Any, arrived: Any) -> bool:
    """A subclass of a scalar may arrive as that scalar."""
    if _is_model(type(sent)):
        is_alike = type(arrived) is type(sent) and _is_same(sent.__pydantic_private__, arrived.__pydantic_private__)
        return is_alike and _is_same(dict(sent), dict(arrived))
    if dataclasses.is_dataclass(type(sent)):
        names = [it.name for it in dataclasses.fields(sent) if it.init or it.compare]
        pairs = ((getattr(sent, it, None), getattr(arrived, it, None)) for it in names)
        return type(arrived) is type(sent) and all(_is_same(*it) for it in pairs)
    if isinstance(sent, dict):
        return isinstance(arrived, dict) and _is_same([*sent.items()], [*arrived.items()])
    if isinstance(sent, list | tuple):
        is_alike = isinstance(arrived, list | tuple) and len(sent) == len(arrived)
        return is_alike and not hasattr(sent, "_fields") and all(map(_is_same, sent, arrived))
    return bool(sent == arrived)
