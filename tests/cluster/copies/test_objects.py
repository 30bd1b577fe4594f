"""Objects arrive as they are, or there is a message."""

from __future__ import annotations

import pickle
import random
import sqlite3
import threading
import warnings
from collections.abc import Iterator
from decimal import Decimal
from fractions import Fraction

import msgspec
import numpy as np
import pytest

from mpreg_lab import LocalCluster, register_class
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.class_rules import registrations
from mpreg_lab.values.copies.copying import copied
from mpreg_lab.values.copies.differences import CopyWarning
from mpreg_lab.values.packing.blame import CannotTravelError, check_serialisable
from mpreg_lab.values.payload import Payload

WAYS = copied, lambda value: Payload.packed(*Payload(value).pack()).value()


class Listed:
    """Pickles a fixed list of attributes."""

    def __init__(self):
        self.size, self.cache = 1, threading.Lock()

    def __getstate__(self):
        return {"size": self.size}


class Shop(Listed):
    base = "live"


class Filtered:
    def __getstate__(self):
        return {name: item for name, item in vars(self).items() if name != "base"}


class Quiet(Filtered):
    base = "live"


class Dice(random.Random):
    base = "live"


class Price(Decimal):
    base = "live"


class Share(Fraction):
    base = "live"


def test_attributes_that_a_base_class_does_not_know_arrive_and_are_compared():
    for kind in (Shop, Dice, Price, Share):
        value = kind()
        before, many_before = fingerprint(value).digest, fingerprint([value, *map(copied, [value] * 20)]).digest
        value.base = ["trial"]

        for way in WAYS:
            made = way(value)
            assert (type(made), made.base, made.base is value.base) == (kind, ["trial"], False), kind
        assert fingerprint(value).digest != before, kind
        assert fingerprint([value, *map(copied, [value] * 20)]).digest != many_before, kind


def test_attributes_that_a_base_class_leaves_out_on_purpose_stay_out():
    quiet = Quiet()
    quiet.base = "trial"

    for way in WAYS:
        assert (way(quiet).base, vars(way(Shop()))) == ("live", {"size": 1})


def test_a_dropped_attribute_that_cannot_be_pickled_is_named():
    shop = Shop()
    shop.guard = threading.Lock()

    for way in WAYS:
        with pytest.warns(CopyWarning, match="Shop lacks the attribute 'guard'"):
            assert way(shop).size == 1


def test_the_path_to_what_cannot_be_pickled_is_short():
    class Order:
        pass

    first = Order()
    first.next = Order()
    first.next.back, first.next.guard = first, threading.Lock()
    deep = [threading.Lock()]
    for _ in range(30):
        deep = [deep]

    with pytest.raises(CannotTravelError, match=r"a lock .* at value\.next\.guard "):
        check_serialisable(first)
    with pytest.raises(CannotTravelError, match=r"a lock .* at value(\[0\]){3} \.\.\. (\[0\]){3} "):
        check_serialisable(deep)
    Order.registry = {"class": Order, "guard": threading.Lock()}
    with pytest.raises(CannotTravelError, match=r"at value's class Order\.registry\['guard'\] "):
        check_serialisable(first)


def test_arrays_and_figures_of_earlier_releases_load():
    for module, name in (("reducers", "array_as"), ("reducers", "restore_figure"), ("copying", "restore_figure")):
        head = pickle.GLOBAL + f"mpreg_lab.protocol.{module}\n{name}\n".encode() + pickle.STOP
        assert Payload.packed(head).value().__name__ == name


# --- registered classes -------------------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def cluster(request) -> Iterator[LocalCluster]:
    with LocalCluster(1, processes=request.param, slots=2) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _no_registrations() -> Iterator[None]:
    yield
    registrations.clear()  # Otherwise, they would travel with the functions of other tests.


def test_a_registered_class_travels_in_both_directions(cluster):
    class Handle:
        def __init__(self, numbers):
            self.numbers, self.reader = numbers, (x for x in ())

    def doubled(handle):
        handle.numbers *= 2
        return handle

    register_class(Handle, reduce=lambda handle: (type(handle), (handle.numbers,)))
    given = Handle(np.ones(2))

    assert cluster.submit(lambda: Handle(3)).result().numbers == 3
    assert (cluster.submit(doubled, given).result().numbers.tolist(), given.numbers.tolist()) == ([2, 2], [1, 1])
    assert fingerprint(given).digest == fingerprint(Handle(np.ones(2))).digest != fingerprint(Handle(0)).digest


def test_a_registered_function_decides_which_objects_are_equal():
    class Model:
        def __init__(self, rate):
            self.rate, self.address = rate, id(self)

    one, same = Model(1), Model(1)
    assert fingerprint(one).digest != fingerprint(same).digest

    register_class(Model, compare=lambda model: model.rate)

    assert fingerprint(one).digest == fingerprint(same).digest != fingerprint(Model(2)).digest
    assert copied(one).address == one.address


def test_registering_refuses_what_cannot_work():
    class Broken:
        pass

    for cls, options, text in (
        (list, {"reduce": repr}, "other than the basic ones"),
        (Broken(), {"reduce": repr}, "needs a class"),
        (Broken, {}, "reduce=, as compare="),
        (Broken, {"compare": 1}, "compare must be a function"),
    ):
        with pytest.raises(TypeError, match=text):
            register_class(cls, **options)
    register_class(Broken, reduce=repr)
    with pytest.raises(CannotTravelError, match=r"Broken"):
        Payload(Broken()).pack()


# --- connections --------------------------------------------------------------------------------------------------


def test_steps_that_use_one_connection_or_file_at_once_get_one_warning(tmp_path):
    connection = sqlite3.connect(":memory:", check_same_thread=False)
    both, guard = threading.Barrier(2, timeout=30), threading.Lock()

    def ask():
        return connection.total_changes

    def query(_):
        both.wait()
        return ask()

    def write(_):
        both.wait()
        file.flush()

    def guarded(_):
        both.wait()
        with guard:
            return connection.total_changes

    with LocalCluster(1, slots=2) as threads, (tmp_path / "log").open("w") as file:
        with warnings.catch_warnings():
            warnings.simplefilter("error")
            assert list(threads.map(guarded, range(2))) == [threads.submit(ask).result(), threads.submit(ask).result()]
        for function, text in ((query, "connection 'connection'"), (write, "open file 'file'")):
            with pytest.warns(CopyWarning, match=text) as warned:
                list(threads.map(function, range(4), chunksize=1))
            assert len(warned) == 1
    connection.close()


def test_a_subclass_that_arrives_as_its_registered_base_causes_a_warning():
    class Base:
        pass

    class Special(Base):
        pass

    register_class(Base, reduce=lambda _: (Base, ()))

    with LocalCluster(1) as cluster, pytest.warns(RuntimeWarning, match="the copy of a Special is a Base"):
        assert cluster.submit(type, Special()).result() is Base


class Fields(msgspec.Struct, frozen=True):
    items: list


class OpenFields(msgspec.Struct, frozen=True, dict=True):
    items: list


@pytest.mark.parametrize("kind", [Fields, OpenFields])
@pytest.mark.parametrize("processes", [False, True])
def test_a_frozen_struct_arrives_as_a_copy(kind, processes):
    value = kind([1])
    with LocalCluster(1, processes=processes) as cluster:
        assert cluster.submit(lambda found: found.items.append(2) or found, value).result() == kind([1, 2])
    assert value == kind([1])
