from __future__ import annotations

import gc
import pickle
import re
import subprocess
import sys
import threading
import traceback
import weakref
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import cloudpickle
import numpy as np
import pandas as pd
import pytest
from IPython.core.ultratb import VerboseTB

from mpreg_lab.errors import NodeLostError, RemoteError, RunFailedError, UnserialisableResultError
from mpreg_lab.values import payload
from mpreg_lab.values.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.workflow.model import Ref


def nothing() -> Iterator[int]:
    yield from ()


def travelled(value: Any) -> Any:
    """Return the value as another process receives it."""
    return Payload.packed(*Payload(value).pack()).value()


def travelled_error(error: BaseException) -> BaseException:
    loaded = Payload.packed(*Payload(error).pack()).value()
    assert isinstance(loaded, BaseException)
    return loaded


def raised(error: Exception) -> Exception:
    try:
        raise error
    except type(error) as exc:
        return exc


# --- values ---------------------------------------------------------------------------------------------------------


def test_a_value_of_this_process_is_the_object_itself():
    value = object()
    assert Payload(value).value() is value
    assert Payload(value).value() is value


def test_a_packed_value_is_loaded_once(monkeypatch):
    packed = Payload.packed(*Payload([1]).pack())
    first = packed.value()
    monkeypatch.setattr(payload, "loads", None)
    assert packed.value() is first == [1]


def test_a_value_is_packed_once():
    value = Payload([1])
    assert value.pack() is value.pack()


def test_the_size_is_that_of_head_and_buffers():
    value = Payload(np.zeros(1000))
    assert value.size_bytes == len(value.pack()[0]) + 8000


def test_references_can_be_sent():
    assert travelled({"x": Ref("rows")["total"]}) == {"x": Ref("rows")["total"]}


def test_an_array_is_not_copied_when_it_is_packed():
    array = np.arange(100_000.0)
    head, (buffer,) = Payload({"deep": [array]}).pack()
    assert len(head) < 500
    assert np.shares_memory(np.frombuffer(buffer), array)


def test_a_data_frame_is_not_copied_when_it_is_packed():
    frame = pd.DataFrame({"a": np.arange(100_000.0), "b": np.arange(100_000)})
    head, buffers = Payload(frame).pack()
    assert len(head) < 2000
    assert sorted(map(len, buffers))[-2:] == [800_000, 800_000]
    loaded = Payload.packed(head, buffers).value()
    pd.testing.assert_frame_equal(loaded, frame)


def test_received_arrays_are_writable():
    fixed = np.zeros(3)
    fixed.flags.writeable = False
    for value in (np.zeros(3), fixed, np.zeros((9, 9)).T, pd.Series([0.0, 0.0]).to_numpy()):
        head, buffers = Payload([value]).pack()
        payload = Payload.packed(head, tuple(map(bytes, buffers)))
        for (loaded,) in (payload.copy(), payload.copy(), payload.value()):
            assert not loaded.any()
            loaded[0] = 1


@pytest.fixture
def in_main(monkeypatch):
    """Return a function that runs code in `__main__`, as notebooks do. Other processes do not have that module."""
    main = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", main)

    def run(code: str, file_name: str = "<string>") -> ModuleType:
        exec(compile(code, file_name, "exec"), vars(main))
        return main

    return run


def test_functions_and_classes_of_a_notebook_are_sent_as_code(in_main):
    main = in_main("class Point:\n    x = 1\ndef double(n):\n    return 2 * n")
    head, _ = Payload([main.double, main.Point, main.Point()]).pack()
    del main.double, main.Point
    double, point_class, point = Payload.packed(head).value()
    assert double(4) == 8
    assert type(point) is point_class
    assert point.x == 1


def test_a_class_of_a_notebook_is_not_changed_by_its_own_instances(in_main):
    main = in_main("RATE = 1\nclass Price:\n    fee = 1\n    def total(self): return self.fee * RATE")
    packed = Payload(main.Price()).pack()
    main.RATE, main.Price.fee = 2, 3

    assert Payload.packed(*packed).value().total() == 6


def test_named_tuples_of_a_notebook_are_sent_as_code(in_main):
    main = in_main("from typing import NamedTuple\nclass Pair(NamedTuple):\n    x: int")
    packed = Payload(main.Pair(1)).pack()
    del main.Pair
    assert Payload.packed(*packed).value().x == 1


def test_classes_of_other_processes_have_slots_and_cached_properties():
    code = (
        "import sys\nfrom functools import cached_property\nfrom pathlib import Path\n"
        "from mpreg_lab.values.payload import Payload\n"
        "class Small:\n    __slots__ = ('x',)\n"
        "class Lazy:\n    @cached_property\n    def x(self): return 1\n"
        "small = Small()\nsmall.x = 1\n"
        "sys.stdout.buffer.write(Payload([small, Lazy()]).pack()[0])"
    )
    small, lazy = Payload.packed(
        subprocess.run([sys.executable, "-c", code], check=True, capture_output=True).stdout
    ).value()

    assert (small.x, lazy.x) == (1, 1)
    assert not hasattr(small, "__dict__")


def test_code_keeps_the_name_of_its_file(in_main):
    main = in_main("class E(Exception):\n    def g(self): pass\ndef f():\n    return lambda: 0", "cell 1")
    assert travelled(main.f).__code__.co_filename == "cell 1"
    assert travelled(main.f)().__code__.co_filename == "cell 1"
    error_class: Any = type(travelled_error(main.E()))
    assert error_class.g.__code__.co_filename == "cell 1"


def test_arrays_beside_notebook_functions_are_not_copied(in_main):
    array = np.zeros(10_000)
    head, buffers = Payload([in_main("def f(): pass").f, array]).pack()
    assert len(buffers) == 1
    assert len(head) < 2000


def test_a_lambda_can_be_sent():
    factor = 3
    assert travelled(lambda n: n * factor)(2) == 6


def test_functions_of_modules_go_by_name():
    assert travelled(travelled) is travelled


def test_what_cannot_be_packed_is_named():
    with pytest.raises(CannotTravelError, match=r"a lock \(_thread.lock\) at value\[0\]\['x'\] cannot be sent"):
        Payload([{"x": threading.Lock()}]).pack()


def test_what_cannot_be_loaded_is_a_clean_error():
    with pytest.raises(UnserialisableResultError, match="cannot be loaded here: UnpicklingError"):
        Payload.packed(b"junk").value()
    with pytest.raises(UnserialisableResultError, match="cannot be loaded here: ModuleNotFoundError"):
        Payload.packed(b"cno_such_module\nf\n.").value()


def test_the_repr_says_what_it_holds():
    assert repr(Payload(5)) == "Payload(int)"
    assert repr(Payload.packed(b"")) == "Payload(packed)"


# --- checking values before they are sent ---------------------------------------------------------------------------


class Holder:
    def __init__(self, held: Any) -> None:
        self.held = held


@pytest.mark.parametrize(
    "value",
    [
        None,
        5,
        "text",
        b"bytes",
        [1, (2, {3, 4}), {"a": None}],
        list(range(5000)),
        np.zeros(3),
        np.array([{"a": 1}], dtype=object),
        np.float64(1),
        pd.DataFrame({"a": [1]}),
        Ref("x"),
        Path(),
        Holder(5),
        ValueError(threading.Lock()),
        lambda: 5,
    ],
    ids=lambda value: type(value).__name__,
)
def test_what_can_be_sent_passes(value):
    check_serialisable(value)


@pytest.mark.parametrize(
    ("value", "told"),
    [
        (nothing(), r"a generator at args "),
        ([{"x": threading.Lock()}], r"a lock \(_thread.lock\) at args\[0\]\['x'\] "),
        ({"a": (1, threading.RLock())}, r"a lock \(_thread.RLock\) at args\['a'\]\[1\] "),
        (Holder(threading.Lock()), r"a lock \(_thread.lock\) at args.held "),
        (
            np.array([threading.Lock()], dtype=object),
            r"numpy.ndarray at args cannot be sent .*: cannot pickle '_thread",
        ),
        ([threading.local()], r"a value of type _thread._local at args\[0\] cannot be sent to another process$"),
        (lambda *, lock=threading.Lock(): 1, r"a lock \(_thread.lock\) at args's default value "),  # noqa: B008
        (type("Shared", (), {"lock": threading.Lock()}), r"a lock \(_thread.lock\) at args.lock "),
        ({threading.Lock(): 1}, r"a lock \(_thread.lock\) at args key "),
        (Ref(threading.Lock()), r"a lock \(_thread.lock\) at args.step "),  # type: ignore[arg-type]
    ],
    ids=lambda value: None if isinstance(value, str) else type(value).__name__,
)
def test_what_cannot_be_sent_is_named_with_its_place(value, told):
    with pytest.raises(CannotTravelError, match=told):
        check_serialisable(value, "args")


def test_an_open_file_cannot_be_sent(tmp_path):
    with (tmp_path / "f").open("wb") as file, pytest.raises(CannotTravelError, match=r"an open file \(_io.Buffered"):
        check_serialisable(file)


def test_a_value_that_exits_while_it_is_loaded_is_an_error():
    class Exits:
        def __reduce__(self):
            return sys.exit, (3,)

    with pytest.raises(UnserialisableResultError, match="SystemExit: 3"):
        travelled(Exits())


def test_what_a_function_captured_is_named():
    lock = threading.Lock()
    with pytest.raises(CannotTravelError, match="at value's variable 'lock'"):
        check_serialisable(lambda: lock)


def test_a_function_that_captured_nothing_yet_does_not_crash():
    def f() -> Any:
        return lock, later

    lock = threading.Lock()
    with pytest.raises(CannotTravelError, match="at value's variable 'lock'"):
        check_serialisable(f)
    later = 5


def test_a_notebook_function_is_checked_as_code(in_main):
    main = in_main("import threading\nlock = threading.Lock()\ndef f():\n    return lock")
    with pytest.raises(CannotTravelError, match=r"a lock \(_thread.lock\) at value's variable 'lock' cannot"):
        check_serialisable(main.f)


def test_large_plain_data_is_sampled():
    check_serialisable([0] * 5000 + [threading.Lock()])


def test_an_array_is_not_copied_to_check_it(monkeypatch):
    monkeypatch.setattr(pickle, "dumps", None)
    monkeypatch.setattr(cloudpickle, "dumps", None)
    check_serialisable(Holder(np.zeros(10_000)))


def test_recursive_values_can_be_checked_and_too_deeply_nested_ones_are_reported():
    itself: list[Any] = []
    itself.append(itself)
    check_serialisable(itself)
    deep: list[Any] = []
    for _ in range(100_000):
        deep = [deep]
    with pytest.raises(CannotTravelError):
        Payload(deep).pack()


# --- exceptions -----------------------------------------------------------------------------------------------------


class OddConstructorError(Exception):
    def __init__(self, code: int, name: str) -> None:
        super().__init__(f"{code}: cannot find {name}")
        self.code = code


class MessageOfNameError(Exception):
    def __init__(self, name: str) -> None:
        super().__init__(f"no {name}")


class UnpicklableError(Exception):
    def __init__(self) -> None:
        super().__init__("holds a lock")
        self.lock = threading.Lock()


class UnloadableError(Exception):
    def __reduce__(self) -> Any:
        return int, ("x",)


class UnprintableError(Exception):
    def __init__(self) -> None:
        self.lock = threading.Lock()

    def __str__(self) -> str:
        raise RuntimeError


def test_an_exception_of_this_process_is_the_object_itself():
    error = ValueError("x")
    assert Payload(error).value() is error


@pytest.mark.parametrize(
    "error",
    [
        ValueError("x"),
        KeyError("k"),
        OddConstructorError(3, "x"),
        MessageOfNameError("x"),
        FileNotFoundError(2, "No such file", "name.txt"),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
        ImportError("m", name="n"),
        NodeLostError("gone", step="s"),
        StopIteration(3),
        SystemExit(2),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_exception_keeps_type_text_and_attributes(error):
    loaded = travelled_error(error)
    assert type(loaded) is type(error)
    assert str(loaded) == str(error)
    assert loaded.args == error.args
    assert vars(loaded) == vars(error)


def test_an_exception_keeps_what_its_built_in_class_holds():
    loaded = travelled_error(FileNotFoundError(2, "No such file", "name.txt"))
    assert isinstance(loaded, FileNotFoundError)
    assert (loaded.errno, loaded.filename) == (2, "name.txt")


def test_an_exception_keeps_notes_cause_and_context():
    error = ValueError("x")
    error.add_note("a note")
    error.__cause__ = KeyError("cause")
    error.__context__ = IndexError("context")
    loaded = travelled_error(error)
    assert loaded.__notes__ == ["a note"]
    assert repr(loaded.__cause__) == "KeyError('cause')"
    assert repr(loaded.__context__) == "IndexError('context')"
    assert loaded.__suppress_context__


def test_an_exception_keeps_its_traceback():
    loaded = travelled_error(raised(ValueError("x")))
    (frame,) = traceback.extract_tb(loaded.__traceback__)
    assert (frame.filename, frame.name, frame.line) == (__file__, "raised", "raise error")


def test_a_traceback_has_the_first_lines_of_functions_which_ipython_uses_for_long_files():
    names: dict[str, Any] = {}
    exec("def long(function):" + "\n" * 5000 + "  function()", names)

    def places(error: BaseException) -> list[tuple[str, int, int]]:
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        return [(frame.f_code.co_qualname, frame.f_code.co_firstlineno, frame.f_lineno) for frame in frames[1:]]

    with pytest.raises(ZeroDivisionError) as caught:
        names["long"](lambda: names["long"](lambda: 1 / 0))
    expected = [(name.rpartition(".")[2], *lines) for name, *lines in places(caught.value)]
    assert places(travelled_error(caught.value)) == expected


def test_ipython_displays_an_exception_of_another_process():
    error = travelled_error(raised(ValueError("x")))

    assert error.__traceback__
    assert error.__traceback__.tb_lasti >= 0  # Otherwise, the next line never ends.
    shown = VerboseTB().text(type(error), error, error.__traceback__)
    assert "raise error" in re.sub(r"\x1b\[[\d;]*m", "", shown)
    assert "^" not in "".join(traceback.format_exception(error))


def test_an_exception_does_not_keep_the_variables_of_the_frames_that_unpickled_it():
    packed = Payload(raised(ValueError("x"))).pack()

    def load() -> tuple[object, weakref.ref[Any]]:
        variable = OddConstructorError(1, "x")
        return Payload.packed(*packed).value(), weakref.ref(variable)

    gc.disable()
    try:
        loaded, held = load()
        assert isinstance(loaded, ValueError)
        assert held() is None
    finally:
        gc.enable()


def test_the_traceback_of_endless_recursion_is_cut_in_the_middle():
    def deeper(n: int) -> int:
        return deeper(n + 1)

    try:
        deeper(0)
    except RecursionError as exc:
        loaded = travelled_error(exc)
    frames = traceback.extract_tb(loaded.__traceback__)
    assert len(frames) == 100
    assert frames[0].name == "test_the_traceback_of_endless_recursion_is_cut_in_the_middle"


def test_an_exception_group_keeps_its_members_with_notes_and_tracebacks():
    member = raised(OddConstructorError(1, "x"))
    member.add_note("a note")
    loaded = travelled_error(ExceptionGroup("several", [member, ValueError("y")]))
    assert isinstance(loaded, ExceptionGroup)
    assert loaded.message == "several"
    one, two = loaded.exceptions
    assert isinstance(one, OddConstructorError)
    assert one.__notes__ == ["a note"]
    assert one.__traceback__ is not None
    assert repr(two) == "ValueError('y')"


def test_a_run_failed_error_is_sent_without_its_run():
    error = RunFailedError("2 steps failed", [OddConstructorError(1, "x"), KeyError("k")], run=threading.Lock())
    loaded = travelled_error(error)
    assert isinstance(loaded, RunFailedError)
    assert [type(e) for e in loaded.exceptions] == [OddConstructorError, KeyError]
    assert loaded.run is None


@pytest.mark.parametrize(
    ("error", "name", "text"),
    [
        (UnpicklableError(), "UnpicklableError", "holds a lock"),
        (UnloadableError("odd"), "UnloadableError", "odd"),
        (UnprintableError(), "UnprintableError", "(its message cannot be read)"),
        (ValueError(nothing()), "ValueError", "<generator object"),
    ],
)
def test_an_exception_that_cannot_be_sent_is_replaced_and_keeps_text_notes_and_traceback(error, name, text):
    error = raised(error)
    error.add_note("a note")
    loaded = travelled_error(error)
    assert type(loaded) is RemoteError
    assert loaded.type_name == name
    assert str(loaded).startswith(text)
    assert loaded.__notes__ == ["a note"]
    assert traceback.extract_tb(loaded.__traceback__)[0].name == "raised"


def test_invalid_notes_are_ignored():
    error = UnpicklableError()
    error.__notes__ = [5, "a note"]  # type: ignore[list-item]
    assert travelled_error(error).__notes__ == ["a note"]
    error.__notes__ = 5  # type: ignore[assignment]
    assert str(travelled_error(error)) == "holds a lock"


def test_only_the_part_of_a_chain_that_cannot_be_sent_is_replaced():
    error = ValueError("x")
    error.__cause__ = UnpicklableError()
    loaded = travelled_error(error)
    assert type(loaded) is ValueError
    assert type(loaded.__cause__) is RemoteError


def test_an_exception_whose_class_is_unavailable_where_it_arrives_is_replaced(monkeypatch):
    module = ModuleType("only_there")
    exec("class Special(Exception): pass", vars(module))
    monkeypatch.setitem(sys.modules, "only_there", module)
    error = module.Special("hello")
    error.add_note("a note")
    packed = Payload(error).pack()
    monkeypatch.delitem(sys.modules, "only_there")
    loaded = Payload.packed(*packed).value()
    assert type(loaded) is RemoteError
    assert (str(loaded), loaded.type_name, loaded.__notes__) == ("hello", "Special", ["a note"])


def test_an_exception_class_of_a_notebook_is_sent_as_code(in_main):
    error = in_main("class Mine(Exception):\n    def __init__(self, a, b): super().__init__(a)").Mine(1, 2)
    loaded = travelled_error(error)
    assert type(loaded).__name__ == "Mine"
    assert loaded.args == (1,)


def test_exceptions_that_refer_to_themselves_can_be_sent():
    error, other = ValueError("x"), KeyError("y")
    error.__cause__, other.__context__ = other, error
    error.itself = error  # type: ignore[attr-defined]
    loaded = travelled_error(error)
    assert str(loaded) == "x"
    assert repr(loaded.__cause__) == "KeyError('y')"


def test_a_very_long_chain_of_causes_is_truncated():
    error: Exception = ValueError("first")
    for n in range(5000):
        following = ValueError(n)
        following.__cause__ = error
        error = following
    assert str(travelled_error(error)) == "4999"


def test_a_result_that_is_an_exception_can_always_be_sent():
    assert type(travelled(UnpicklableError())) is RemoteError


def test_received_functions_do_not_share_their_variables():
    table = [1, 2]
    received = Payload.packed(*Payload(lambda: table).pack())
    received.copy()().append(3)

    assert received.copy()() == [1, 2]


@pytest.mark.parametrize("kind", [np.float64, np.float32, np.int64, np.int32])
def test_the_numbers_of_numpy_arrive_with_their_class_and_all_their_bits(kind):
    limits = np.finfo(kind) if issubclass(kind, np.floating) else np.iinfo(kind)
    drawn = np.frombuffer(np.random.default_rng(0).bytes(8000), kind)  # Some of the floats are NaN.
    numbers = [*drawn, kind(limits.min), kind(limits.max), kind(-0.0)]

    loaded = Payload.packed(*Payload(numbers).pack()).value()

    assert set(map(type, loaded)) == {kind}
    assert np.array(loaded).tobytes() == np.array(numbers).tobytes()


def test_code_of_another_python_is_refused_before_it_is_created(monkeypatch):
    from mpreg_lab.values.packing import code_pickling

    with monkeypatch.context() as patch:
        patch.setattr(code_pickling, "PYTHON", "3.4")
        foreign = Payload({"scale": lambda x: 2 * x}).snapshot()
        plain = Payload({"scale": divmod}).snapshot()

    with pytest.raises(UnserialisableResultError, match=f"Python 3.4, which Python {code_pickling.PYTHON} cannot run"):
        foreign.value()
    assert plain.value() == {"scale": divmod}
