"""A variable is unchanged if it is as a function found it or left it."""

from mpreg_lab.values.comparing.parts import parts_of
from mpreg_lab.values.comparing.variables import Variable, record


def test_a_variable_is_unchanged_as_it_was_found_and_as_its_last_call_and_run_left_it():
    variable = Variable(0)
    variable.settle(1)  # The function has not changed it, so something else has.
    assert [now for now in range(5) if variable.is_unchanged(now)] == [0]

    variable.leave(2)
    variable.leave(3)
    variable.settle(4)
    assert [now for now in range(5) if variable.is_unchanged(now)] == [0, 3, 4]


def test_a_record_names_the_variables_that_were_assigned_modified_or_deleted():
    names = {"__name__": "__main__", "a": 1, "b": [], "c": 1, "d": 1}
    exec("def f(): return a, b, c, d", names)
    changed = record([part for part in parts_of(names["f"]).found if part.is_variable], repr)
    assert changed() == []

    exec("a = 2; b.append(1); del d", names)
    assert changed() == ["a", "b", "d"]
