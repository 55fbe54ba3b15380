"""Arguments arrive as they were sent, or are refused by `send`."""

import asyncio
import dataclasses
import enum
import sys
import uuid
from datetime import datetime, time, timedelta
from decimal import Decimal
from typing import Any, Generic, Literal, TypedDict, TypeVar
from zoneinfo import ZoneInfo

import pydantic
import pytest
from support import call, counts

import posthaste
from posthaste.testing import run_tasks

BERLIN = ZoneInfo("Europe/Berlin")


class Size(enum.Enum):
    SMALL = "s"


class Rank(enum.IntEnum):
    HIGH = 2


@dataclasses.dataclass(frozen=True)
class Item:
    size: "Size"
    price: Decimal = Decimal("1.10")
    parts: "tuple[Item, ...]" = ()


@dataclasses.dataclass(frozen=True)
class Gift(Item):
    pass


class Order(pydantic.BaseModel):
    items: list[Item]
    due: datetime
    tags: set[str] = set()
    shop: pydantic.AnyUrl | None = pydantic.Field(None, alias="shopUrl")


@dataclasses.dataclass
class Created:
    id: int


@dataclasses.dataclass
class Refunded(Created):
    amount: Decimal


@dataclasses.dataclass
class Closed(Created):
    state: Literal["closed"]


@dataclasses.dataclass
class Opened(Created):
    state: Literal["open"]


@dataclasses.dataclass
class Cart:
    items: list[str] = dataclasses.field(init=False, default_factory=list)


class Color(enum.StrEnum):
    RED = "red"


class Price(pydantic.BaseModel):
    amount: Decimal


class Shirt(TypedDict):
    color: Color


T = TypeVar("T")


@dataclasses.dataclass
class Page(Generic[T]):
    items: list[T]


class Session(pydantic.BaseModel):
    _user: int = 0


CART, SESSION = Cart(), Session()
CART.items, SESSION._user = ["book"], 5


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


ORDER = Order(
    items=[Item(Size.SMALL)], due=datetime(2030, 1, 1, tzinfo=BERLIN), tags={"a"}, shopUrl="https://example.com"
)


@pytest.fixture
def app(queue):
    return posthaste.App()


def annotated(app, annotation, seen):
    def record(value, *more, **named):
        seen.append((value, more, named))

    record.__annotations__ = dict.fromkeys(["value", "more", "named"], annotation)
    return app.task(record, queue="jobs", name=f"record {len(app._tasks)}")


@pytest.mark.parametrize(
    "annotation, value",
    [
        (Size, Size.SMALL),
        ("Rank | None", Rank.HIGH),
        (Rank | None, None),
        (Item, Item(Size.SMALL, parts=(Item(Size.SMALL),))),
        (dict[Size, list[Item]], {Size.SMALL: [Item(Size.SMALL)]}),
        (tuple[int, frozenset[Size]], (1, frozenset([Size.SMALL]))),
        (int | Order | Item, Item(Size.SMALL)),
        (Order, ORDER),
        (Size | str, "s"),
        (Created | dict[str, Any], {"id": 1}),
        (Shirt, {"color": Color.RED}),
        (Page[Size], Page([Size.SMALL])),
        (Literal[Size.SMALL], Size.SMALL),
        (Closed | Opened, Opened(1, "open")),
    ],
)
def test_an_annotation_restores_its_type(app, annotation, value):
    annotated(app, annotation, seen := []).send(value, value, other=value)
    assert run_tasks(app) == 1 and repr(seen) == repr([(value, (value,), {"other": value})])


@pytest.mark.parametrize(
    "annotation, value",
    [
        (Item, Gift(Size.SMALL)),
        (Any, Item(Size.SMALL)),
        (str, Size.SMALL),
        (Size, "xl"),
        (Cart, CART),
        (Session, SESSION),
        (Size | str, Size.SMALL),
        (Login, Login(password="secret")),
    ],
)
def test_an_argument_that_would_change_is_refused(app, queue, annotation, value):
    with pytest.raises(TypeError, match="the argument `value`"):
        annotated(app, annotation, []).send(value)
    assert counts(queue) == (0, 0, 0)


def test_the_unset_fields_of_a_model_stay_unset_and_generated_ones_keep_their_values(app):
    class Patch(pydantic.BaseModel):
        kind: Literal["patch"] = "patch"
        id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
        name: str | None = None
        tags: list[str] = []
        parts: "list[Patch] | dict[int, Patch]" = pydantic.Field(default_factory=list)

    patch = Patch(parts={7: Patch(name=None, parts=[Patch()])})
    patch.tags.append("added")
    annotated(app, Patch, seen := []).send(patch)
    assert run_tasks(app) == 1 and seen[0][0] == patch
    arrived = seen[0][0]
    parts = arrived, arrived.parts[7], arrived.parts[7].parts[0]
    assert [it.model_fields_set - {"id", "kind"} for it in parts] == [{"tags", "parts"}, {"name", "parts"}, set()]


@pytest.mark.parametrize(
    "body, cause",
    [
        ({"order": "17", "prices": {}}, "field `order`: expected int, not str"),
        ({"order": None, "prices": {}}, "field `order`: expected int, not NoneType"),
        ({"order": 17, "prices": {"1": "abc"}}, "field `prices`: expected list, not str"),
        ({"order": 17}, "'prices'"),
        ([17], "expected dict, not list"),
    ],
)
def test_a_published_message_of_another_shape_is_rejected_with_its_field(app, client, body, cause):
    def audit(event):
        seen.append(event)

    kind, seen = dataclasses.make_dataclass("Paid", [("order", int), ("prices", dict[int, list[float]])]), []
    audit.__annotations__ = {"event": kind}
    app.task(audit, name="audit", topic="events")
    run_tasks(app)
    for it in ({"order": 17.0, "prices": {"1": [2, 2.5]}}, body):
        client.topic("events").publish(it)
    with pytest.raises(posthaste.Reject, match=cause):
        run_tasks(app)
    assert repr(seen) == repr([kind(17, {1: [2, 2.5]})])


@pytest.mark.parametrize(
    "annotation, published, expected",
    [
        (Created | Refunded, Refunded(1, Decimal(5)), Refunded(1, Decimal(5))),
        (Closed | Opened, Opened(1, "open"), Opened(1, "open")),
        (Refunded, '{"id": 1, "amount": 12345678901234567.89}', Refunded(1, Decimal("12345678901234567.89"))),
        (dict, '{"a": [0.1]}', {"a": [0.1]}),
        (Color, Color.RED, Color.RED),
        (str, Color.RED, "red"),
        (dict[Rank, int], {Rank.HIGH: 1}, {Rank.HIGH: 1}),
        (Price, '{"amount": 12345678901234567.89}', Price(amount="12345678901234567.89")),
        (str | None, "hello", "hello"),
    ],
)
def test_a_subscriber_gets_what_was_published(app, annotation, published, expected):
    def audit(event):
        seen.append(event)

    audit.__annotations__, seen = {"event": annotation}, []
    app.task(audit, name="audit", topic="events")
    app.task(lambda: app.publish_follow_up("events", published)).send()
    assert run_tasks(app) == 2 and repr(seen) == repr([expected])


def test_a_value_that_only_newer_code_knows_is_left_to_that(app, queue):
    annotated(app, Size, [])
    queue.send_many([call("record 0", "secret size")])
    with pytest.raises(LookupError, match="arguments: the argument `value` is not a valid Size$"):
        run_tasks(app)


def test_an_annotation_that_cannot_be_resolved_means_plain_data(app, client, queue):
    annotation = "Missing" if sys.version_info >= (3, 14) else "'Missing'"
    module = {"__name__": "shop", "app": app, "seen": (seen := []), "Size": Size}
    exec(f"@app.task\ndef record(value: {annotation}, size: Size): seen.extend([value, size])", module)  # noqa: S102
    module["record"].send(Item(Size.SMALL), Size.SMALL)
    assert run_tasks(app) == 1 and seen == [{"size": "s", "price": Decimal("1.10"), "parts": ()}, Size.SMALL]
    exec(f"def handler(message: {annotation}): pass", module)  # noqa: S102
    queue.work(module["handler"], until_empty=True)


def test_a_time_keeps_its_zone(app):
    twice = datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN)
    values = [datetime(2030, 1, 1, 9, tzinfo=BERLIN), twice, twice.replace(fold=1), time(9, tzinfo=BERLIN)]
    app.task(lambda it: seen.extend(it)).send(values)
    seen = []
    assert run_tasks(app) == 1 and repr(seen) == repr(values)
    assert (seen[0] + timedelta(180)).utcoffset() == timedelta(hours=2)


def test_a_key_deduplicates_the_calls_of_one_task(app):
    seen = []
    ship = app.task(lambda: seen.append("ship"), name="ship")
    reserve = app.task(lambda: seen.append("reserve") or ship.options(key="order 17").follow_up(), name="reserve")
    assert [reserve.options(key="order 17").send().duplicate for _ in range(2)] == [False, True]
    assert run_tasks(app) == 2 and seen == ["reserve", "ship"]


def test_a_batch_is_sent_atomically(app, queue):
    task = annotated(app, Size | int, seen := [])
    calls = [task.prepare(1), task.options(priority=9, key="k", ttl=timedelta(1)).prepare(Size.SMALL)]
    assert [it.duplicate for it in app.send_many(calls) + asyncio.run(app.send_many_async(calls))] == [False] * 3 + [
        True
    ]
    for wrong in ([*calls, task.options(group="g").prepare(2)], calls * 3_000, [(1,)], calls[0]):
        with pytest.raises((posthaste.Error, TypeError)):
            app.send_many(wrong)
    assert app.send_many([]) == [] and run_tasks(app) == 3 and [it[0] for it in seen] == [Size.SMALL, 1, 1]


def test_run_tasks_delivers_what_is_published_to_subscribers(app):
    seen = []
    app.task(lambda event: seen.append(event), name="audit", topic="events", where=["kind=paid"])
    app.task(
        lambda: [app.publish_follow_up("events", {"$order": 17}, headers={"kind": it}) for it in ("paid", "new")]
    ).send()
    assert run_tasks(app) == 2 and seen == [{"$order": 17}]
