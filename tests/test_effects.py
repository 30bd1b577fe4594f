"""The table that says what follows from the effects of a call."""

import pickle
from functools import reduce

import pytest

from mpreg_lab.effects import POLICY, Deed, Effect, Effects, is_race, net_effect


def effects_named(names):
    return [Effect[name] for name in names.split()]


def test_each_effect_has_a_rule():
    assert set(POLICY) == set(Effect)


@pytest.mark.parametrize(
    ("sequence", "net"),
    [
        ("APPENDED APPENDED", "APPENDED"),
        ("REPLACED APPENDED", "REPLACED"),
        ("APPENDED REPLACED", "REPLACED"),
        ("REMOVED APPENDED", "REPLACED"),
        ("REMOVED MADE", "REPLACED"),
        ("REPLACED REMOVED", "REMOVED"),
        ("MADE APPENDED", "APPENDED"),
        ("APPENDED MADE", "APPENDED"),
        ("READ REPLACED APPENDED", "UPDATED"),
    ],
)
def test_only_the_net_effect_on_a_path_counts(sequence, net):
    assert reduce(net_effect, effects_named(sequence)) is Effect[net]


def test_calls_can_share_a_file_only_if_all_read_it_or_all_append_to_it():
    harmless = ["READ", "APPENDED", "MADE APPENDED"]
    racing = ["REPLACED", "REMOVED", "READ APPENDED", "READ REPLACED", "DATABASE"]

    assert [names for names in harmless + racing if is_race(effects_named(names))] == racing


def test_a_call_that_has_only_read_and_replaced_files_can_be_repeated():
    effects = Effects({"a": None}, {"folder"}, {"b": Effect.REPLACED})

    assert effects.irreversible is None
    assert effects._replace(changed={"b": Effect.APPENDED}).irreversible == Deed(Effect.APPENDED, "b")
    assert effects._replace(reached=(Deed(Effect.SERVICE),)).irreversible == Deed(Effect.SERVICE)


@pytest.mark.parametrize(
    ("sentence", "deed"),
    [
        ("", None),
        ("used psycopg", Deed(Effect.SERVICE)),
        ("used a subprocess", Deed(Effect.PROGRAM)),
        ("opened the database a.db", Deed(Effect.DATABASE, "a.db")),
        ("changed the file a.txt", Deed(Effect.UPDATED, "a.txt")),
    ],
)
def test_the_effects_in_the_cached_iterations_of_releases_are_loaded(sentence, deed):
    fields = pickle.dumps(({"a": (1, 2)}, set(), {"b"}, True, sentence), 2)[2:-1]

    effects = pickle.loads(b"\x80\x02cmpreg_lab.engine.tracking.outside\nOutside\n" + fields + b"\x81.")

    assert (effects.read, set(effects.changed), effects.rereads) == ({"a": (1, 2)}, {"b"}, True)
    assert effects.irreversible == deed
