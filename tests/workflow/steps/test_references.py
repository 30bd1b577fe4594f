from __future__ import annotations

import time
from collections import ChainMap, Counter, OrderedDict, UserDict, UserList, defaultdict, deque, namedtuple
from types import SimpleNamespace
from typing import Any

import pytest

from mpreg_lab.errors import InvalidStepError, ReferenceValueError
from mpreg_lab.workflow import model
from mpreg_lab.workflow.model import MAX_DEPTH, follow, references, substitute

untyped: Any = model
Ref, Step = untyped.Ref, untyped.Step
RESULTS = {"a": 1, "b": {"x": [10, 20]}, "c": SimpleNamespace(total=5, items="mine")}

Pair = namedtuple("Pair", "left right")


def put(value):
    return substitute(value, lambda ref: follow(RESULTS[ref.step], ref))


# --- finding references --- ---


def test_references_are_found_at_any_depth_and_in_keywords():
    step = Step("s", "f", (Ref("a"), [1, (Ref("b"), {"k": {Ref("c")}})]), {"kw": [Ref("d")["x"]]})

    assert sorted(map(str, references(step))) == ["a", "b", "c", "d['x']"]


def test_a_string_is_never_a_reference():
    assert references(Step("s", "f", ("a", ["a"]), {"k": "a"})) == []


def test_a_list_that_contains_itself_is_searched_once():
    ring: list[Any] = [1]
    ring.append(ring)

    assert references(Step("s", "f", (ring,))) == []


def test_references_in_keys_are_found():
    assert references(Step("s", "f", ([{Ref("a"): 1, (Ref("b"), 2): 3}],))) == [Ref("a"), Ref("b")]


def test_arguments_that_are_nested_too_deep_are_refused():
    deep: Any = Ref("a")
    for _ in range(MAX_DEPTH):
        deep = [deep]

    assert references(Step("s", "f", (deep,))) == [Ref("a")]
    with pytest.raises(InvalidStepError) as caught:
        references(Step("s", "f", ([deep],)))
    assert str(caught.value) == "step 's': an argument has more than 200 levels of nesting. Flatten it"


# --- inserting results --- ---


def test_results_replace_references():
    assert put(Ref("a")) == 1
    assert put([Ref("a"), (Ref("b")["x"][1], {"k": Ref("a")})]) == [1, (20, {"k": 1})]
    assert put({Ref("a"), 7}) == {1, 7}
    assert put(frozenset({Ref("a")})) == frozenset({1})


def test_the_deepest_argument_that_is_allowed_is_filled_in():
    deep: Any = Ref("a")
    for _ in range(MAX_DEPTH):
        deep = [deep]
    filled = put((deep,))[0]
    for _ in range(MAX_DEPTH):
        (filled,) = filled
    assert filled == 1


def test_containers_without_references_are_not_copied():
    inner = [1, 2]
    value = {"plain": inner, "other": (3,)}

    assert put(value) is value
    assert put({"plain": inner, "ref": Ref("a")})["plain"] is inner


def test_a_named_tuple_keeps_its_type():
    filled = put(Pair(Ref("a"), 2))

    assert filled == Pair(1, 2)
    assert type(filled) is Pair


class Options(dict):
    __getattr__ = dict.__getitem__


class Frozen(dict):
    def __setitem__(self, key, value):
        raise TypeError("frozen")


class Tagged(list):
    __slots__ = ("__dict__", "unit", "unset")

    def __init__(self, first, *, unit):
        super().__init__([first])
        self.unit, self.first = unit, first


class Point(tuple):
    __slots__ = ()

    def __new__(cls, x, y):
        return super().__new__(cls, (x, y))


def reordered(x):
    ordered = OrderedDict(first=x, second=2)
    ordered.move_to_end("first")
    return ordered


CONTAINERS = [
    lambda x: Counter(tea=x),
    reordered,
    lambda x: defaultdict(list, rows=[x]),
    lambda x: deque([0, x], maxlen=2),
    lambda x: Options(depth=x),
    lambda x: Frozen(depth=x),
    lambda x: Tagged(x, unit="kg"),
    lambda x: Point(x, 2),
    lambda x: {x: "key", (x, 2): "in a key", frozenset([x]): "in a set"},
    lambda x: UserDict(a=x),
    lambda x: UserList([x]),
    lambda x: ChainMap({"a": x}, {"b": 2}),
]


def test_containers_keep_their_type_and_state():
    for make in CONTAINERS:
        original, expected = make(Ref("a")), make(1)

        filled = put([original])[0]

        assert references(Step("s", "f", (original,))), expected
        assert (type(filled), filled, repr(filled)) == (type(expected), expected, repr(expected))
        assert original == make(Ref("a"))
    tagged = put(Tagged(Ref("a"), unit="kg"))
    assert (tagged.unit, tagged.first) == ("kg", 1)


def test_a_dict_whose_items_are_its_attributes_stays_one():
    class Bunch(dict):
        def __init__(self, **items):
            super().__init__(items)
            self.__dict__ = self

    filled = put(Bunch(a=Ref("a")))
    filled.b = 2

    assert (filled.a, filled) == (1, {"a": 1, "b": 2})


def test_a_result_that_its_container_cannot_hold_is_an_error():
    cases = {
        "a key of a dict.*unhashable": {Ref("b"): 1},
        "an item of a set.*unhashable": {(Ref("b"),)},
        "in a struct_time cannot be replaced": time.struct_time((Ref("a"), *range(8))),
    }
    for message, value in cases.items():
        with pytest.raises(ReferenceValueError, match=message):
            put(value)


def test_strings_are_not_replaced_in_keys():
    assert substitute({"a": ["a"]}, str.upper, str) == {"a": ["A"]}


def test_the_order_of_a_mapping_is_kept():
    assert list(put(OrderedDict(z=Ref("a"), y=1))) == ["z", "y"]


# --- following paths --- ---


def test_a_path_goes_by_key_index_and_field():
    assert put(Ref("b")["x"][0]) == 10
    assert put(Ref("b")["x"][-1]) == 20
    assert put(Ref("c").attr("total")) == 5
    assert follow(RESULTS["b"], Ref("b").attr("x")) == [10, 20]


def test_a_field_of_a_mapping_is_its_item_or_else_its_attribute():
    assert follow({"items": 3}, Ref("r").attr("items")) == 3
    assert callable(follow({"other": 3}, Ref("r").attr("items")))


WRONG_PATHS = {
    "a missing key": (
        {"x": 1, "y": 2},
        Ref("r")["z"],
        "the reference r['z'] has no value: r is a dict with 2 keys ('x', 'y') and has no item 'z'",
    ),
    "a key of an empty dict": (
        {},
        Ref("r")["z"],
        "the reference r['z'] has no value: r is a dict with no keys and has no item 'z'",
    ),
    "a key of a large dict": (
        {f"k{i}": i for i in range(9)},
        Ref("r")["z"],
        "the reference r['z'] has no value: r is a dict with 9 keys "
        "('k0', 'k1', 'k2', 'k3', 'k4', 'k5', 'k6', 'k7', ...) and has no item 'z'",
    ),
    "an index beyond the end": (
        {"rows": [1, 2]},
        Ref("r")["rows"][5],
        "the reference r['rows'][5] has no value: r['rows'] is a list of length 2 and has no item 5",
    ),
    "a key of a list": (
        [1],
        Ref("r")["x"],
        "the reference r['x'] has no value: r is a list of length 1 and has no item 'x'",
    ),
    "an item of nothing": (None, Ref("r")[0], "the reference r[0] has no value: r is None and has no item 0"),
    "a missing field": (
        5,
        Ref("r").attr("total"),
        "the reference r.total has no value: r is an int and has no field 'total'",
    ),
    "a private field": (
        5,
        Ref("r").attr("__class__"),
        "the reference r.__class__ has no value: r is an int and has no field '__class__'",
    ),
}


@pytest.mark.parametrize(("result", "ref", "message"), WRONG_PATHS.values(), ids=WRONG_PATHS)
def test_the_error_for_an_invalid_path_describes_the_value(result, ref, message):
    with pytest.raises(ReferenceValueError) as caught:
        follow(result, ref)
    assert str(caught.value) == message


def test_a_reference_can_have_a_default_value():
    ref = Ref("data", ("csv",), otherwise="data.csv")

    assert follow({"csv": 1}, ref) == 1
    others: list[Any] = [{}, [1], "text", None]
    assert [follow(result, ref) for result in others] == ["data.csv"] * 4


def looped() -> list[Any]:
    loop: list[Any] = [1]
    loop.append({"again": loop})
    return loop


def test_a_value_that_contains_itself_does_so_after_its_references_are_replaced():
    plain = looped()
    inner: list[Any] = [Ref("a")]
    outer = (inner, plain)
    inner.append((outer,))

    filled = put(outer)

    assert references(Step("s", "f", (outer,))) == [Ref("a")]
    assert (filled[0][0], inner[0]) == (1, Ref("a"))
    assert filled[0][1][0] is filled
    assert filled[1] is plain


def test_an_argument_may_hold_one_list_in_several_places():
    shared = [Ref("a")]
    deep: list[Any] = []
    for _ in range(MAX_DEPTH + 10):
        deep = [deep, shared]

    assert references(Step("s", "f", ([shared, {"again": shared}, [shared]],))) == [Ref("a")]
    with pytest.raises(InvalidStepError, match="more than 200 levels of nesting"):
        references(Step("s", "f", (deep,)))
    ladder: list[list[Any]] = [[]]
    for _ in range(2 * MAX_DEPTH):
        ladder.append([*ladder[-1:], 1])
    ladder[0].append(Ref("a"))
    filled = put(ladder[::-1])
    assert filled[-1] == [1]
    assert filled[0][0] is filled[1]


def test_a_list_of_linked_items_is_not_too_deep():
    items: list[list[object]] = [[] for _ in range(300)]
    for number, item in enumerate(items[:-1]):
        item.append(items[number + 1])

    assert references(Step("s", "f", (items,)), {}) == []
