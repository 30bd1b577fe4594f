"""The judge of calls into libraries: what a call changes, draws and writes, and how certain that is.

The code of a library is not read, and the class of an object is often unknown. So the judge goes by the shape of the
call: its name, its keywords, and whether its result is used. `conventions` and `catalog` have the names, and this
module has the rules that combine them. For the object before the dot, `change_of_owner` says:

    grid.fill(0)            CERTAIN    The name says so, and the call stands alone.
    model.warm_up()         LIKELY     The name is unknown, but the call must be there for some effect.
    y = seen.add(1) or 2    POSSIBLE   A set changes. The table in `y = df.add(1)` does not.
    y = image.resize(size)  UNLIKELY   An array changes, but a call like this usually returns a copy.
    y = model.embed(text)   UNKNOWN
    df.head()               NO

A mistake costs each analyser something else, so each chooses the certainty from which it acts:

    if change_of_owner(shape).certainty >= Certainty.LIKELY: ...

`cells.reading.effects` and `cells.reading.purity` have low thresholds, because a change that they miss can give a wrong
result. `parallel_loops.analysis.accesses` has a high one, because nodes check the work, and a false alarm keeps a loop
in order. `cells.reading.passed_names` and `values.inspection.bytecode` lie between. An analyser finds the objects that
a call receives, and has no rules of its own about what happens to them. So a new name reaches all of them.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Collection, Mapping
from enum import IntEnum
from types import MappingProxyType
from typing import NamedTuple

from . import catalog, conventions

_SEED_KEYWORDS = ("random_state", "seed", "rng")
_WRITING_MODE = re.compile(r"[wax][bt+]*")
_UPDATING_MODE = re.compile(r"r[bt]?\+[bt]?")
_ARCHIVING_MODE = re.compile(r"[wax][:|](gz|bz2|xz|zst)?")


class Certainty(IntEnum):
    """How much speaks for an effect. Analysers compare it with their threshold."""

    NO = 0
    UNKNOWN = 1
    UNLIKELY = 2
    POSSIBLE = 3
    LIKELY = 4
    CERTAIN = 5


class CallShape(NamedTuple):
    """What an analyser can tell about a call without running it. The defaults stand for what it cannot tell.

    Attributes:
        name: The last name, such as "sort".
        origin: The full name of a function, such as "numpy.sort". Empty for a method.
        is_method: Whether it is called on an object, its owner.
        is_unused: Whether its result is discarded.
        positional: The number of its arguments without a keyword.
        keywords: Its keywords, each with whether the value may be something else than False or None.
        texts: The arguments that are known strings.
        function: The function itself, if the analyser has looked it up.
    """

    name: str
    origin: str = ""
    is_method: bool = False
    is_unused: bool = False
    positional: int = 0
    keywords: Mapping[str, bool] = MappingProxyType({})
    texts: Collection[str] = ()
    function: object = None

    def is_on(self, keyword: str) -> bool:
        """Whether a keyword is given, and may be something else than False or None."""
        return self.keywords.get(keyword, False)


def shape_of(node: ast.Call, name: str, origin: str = "", *, is_method: bool, is_unused: bool = False) -> CallShape:
    """Return the shape of a call whose arguments are only known by their syntax."""
    keywords = {each.arg: may_be_on(each.value) for each in node.keywords if each.arg}
    values = arguments_of(node).values()
    texts = [each.value for each in values if isinstance(each, ast.Constant) and isinstance(each.value, str)]
    return CallShape(name, origin, is_method, is_unused, len(node.args), keywords, texts)


def arguments_of(node: ast.Call) -> dict[int | str, ast.expr]:
    """Return the arguments of a call by their position or keyword, which is how the judge refers to them."""
    arguments: dict[int | str, ast.expr] = dict(enumerate(node.args))
    arguments.update((each.arg, each.value) for each in node.keywords if each.arg)
    return arguments


def may_be_on(value: ast.expr) -> bool:
    """Whether an expression may be something else than False or None."""
    return not isinstance(value, ast.Constant) or not (value.value is False or value.value is None)


# --- what a call changes ---


class Change(NamedTuple):
    """What a method does to its owner.

    Attributes:
        is_deep: Whether the objects inside it may change too, as the stages of a pipeline do. Otherwise, only its
            items are added, removed or overwritten.
        refits: Whether it fits a model anew or sets its parameters, so that earlier fits may not matter.
    """

    certainty: Certainty
    is_deep: bool = False
    refits: bool = False

    def is_of_items(self, threshold: Certainty) -> bool:
        """Whether it changes a container or an array, with at least this certainty."""
        return self.certainty >= threshold and not self.is_deep


def change_of_owner(call: CallShape) -> Change:
    """Judge whether a method changes its object."""
    name = call.name
    if not call.is_method:
        return Change(Certainty.NO)
    is_of_container = bool(conventions.changes_container(name))
    is_in_place = call.is_on("inplace")
    if is_in_place or conventions.changes_object(name):
        refits = bool(conventions.refits(name)) or name == "set_params"
        return Change(Certainty.CERTAIN, is_deep=not (is_of_container or is_in_place), refits=refits)
    if is_of_container and call.is_unused:
        return Change(Certainty.CERTAIN)
    if is_of_container:
        return Change(Certainty.UNLIKELY if conventions.has_harmless_namesake(name) else Certainty.POSSIBLE)
    if conventions.only_reads(name):
        return Change(Certainty.NO)
    if not call.is_unused:
        return Change(Certainty.UNKNOWN, is_deep=True)
    has_other_purpose = conventions.of_distribution(name) or conventions.sends(name) or catalog.writes_file(name)
    return Change(Certainty.POSSIBLE if has_other_purpose else Certainty.LIKELY, is_deep=True)


def change_by_method(name: str) -> Change:
    """Judge a method of which only the name is known."""
    return change_of_owner(CallShape(name, is_method=True))


def change_of_first_argument(call: CallShape) -> Certainty:
    """Judge whether a call changes its first argument, as `heappush(queue, x)` does."""
    name = call.name
    if not call.positional:
        return Certainty.NO
    if name == "shuffle":  # That of scikit-learn returns a copy.
        return Certainty.CERTAIN if call.is_unused else Certainty.POSSIBLE
    if conventions.changes_first_argument(name):
        # `np.put(a, i, x)` changes `a`, but `queue.put(x)` leaves `x` alone.
        return Certainty.LIKELY if call.is_method else Certainty.CERTAIN
    if not (call.is_unused and call.origin):
        return Certainty.UNKNOWN
    if conventions.only_reads(name) or call.origin.startswith("builtins."):
        return Certainty.NO
    return Certainty.UNLIKELY if _keeps_arguments(call) else Certainty.POSSIBLE


def _keeps_arguments(call: CallShape) -> bool:
    """Whether a function usually leaves its arguments as they are, as `confusion_matrix(truth, guess)` does."""
    if any(keyword.startswith(("copy", "overwrite", "inplace", "*")) for keyword in call.keywords):
        return False
    if call.positional > 2 and catalog.takes_output_by_position(call.origin):
        return False
    return bool(catalog.keeps_arguments(call.origin))


def outputs_of(call: CallShape) -> dict[int | str, Certainty]:
    """Judge which arguments a call writes its result to, by their position or keyword."""
    outputs: dict[int | str, Certainty] = {}
    if "copy" in call.keywords and not call.is_on("copy") and catalog.overwrites_without_copy(call.name):
        places: list[int | str] = [*range(call.positional), *call.keywords]
        # The array may have nothing to replace, or be a copy such as `data[rows]`.
        outputs = {place: Certainty.POSSIBLE if place == 0 else Certainty.UNLIKELY for place in places}
    if type(call.function).__name__ == "ufunc":  # Its outputs can follow its inputs, as in `np.add(a, b, a)`.
        inputs = getattr(call.function, "nin", call.positional)
        outputs.update(dict.fromkeys(range(inputs, call.positional), Certainty.CERTAIN))
    if "out" in call.keywords:
        outputs["out"] = Certainty.CERTAIN
    return outputs


def changed_arguments(call: CallShape, threshold: Certainty) -> list[int | str]:
    """Return the positions and keywords of the arguments that a call changes with at least this certainty."""
    places = [place for place, certainty in outputs_of(call).items() if certainty >= threshold]
    if 0 not in places and change_of_first_argument(call) >= threshold:
        places.append(0)
    return places


def is_command(name: str) -> Certainty:
    """Judge whether the last line of a cell calls this for its effect, like `rows.sort()`, and not to show a value."""
    if conventions.changes_container(name) or name == "shuffle":
        return Certainty.CERTAIN
    return Certainty.POSSIBLE if name == "compile" else Certainty.UNKNOWN  # A model's does, that of `re` does not.


def shows(name: str) -> bool:
    """Whether a call prints or plots."""
    return bool(conventions.prints(name) or conventions.plots(name))


# --- which random numbers a call draws ---


class Draw(NamedTuple):
    """How a call uses a global random generator.

    Attributes:
        certainty: That it draws from one.
        seeds: That it seeds one. The `seed` of an object may only seed the generator of that object.
        generator: The module of that generator. Empty: unknown.
    """

    certainty: Certainty
    seeds: Certainty
    generator: str


def draw_of(call: CallShape, *, takes_seed: bool = False, receives_random: bool = False) -> Draw:
    """Judge whether a call draws from a global random generator, or seeds it.

    Args:
        takes_seed: Whether the function is known to have a parameter for a seed.
        receives_random: Whether its owner or an argument uses such a generator: see `draws_later`.
    """
    name, origin = call.name, call.origin
    seeds = Certainty.NO
    if conventions.seeds(name):
        seeds = Certainty.CERTAIN if origin else Certainty.POSSIBLE
    generator = catalog.generator_of(origin)
    if _has_seed(call) or catalog.changes_rate(origin) or catalog.gives_new_value(origin):
        certainty = Certainty.NO
    elif generator and (conventions.draws(name) or (catalog.only_draws(origin) and catalog.of_generator(origin))):
        certainty = Certainty.CERTAIN
    elif catalog.samples(name) or catalog.resamples(origin):
        certainty, generator = Certainty.LIKELY, catalog.SAMPLING_GENERATOR
    elif conventions.draws(name) or (receives_random and (name == "split" or not conventions.only_reads(name))):
        certainty = Certainty.POSSIBLE
    elif takes_seed or catalog.of_generator(origin):
        certainty = Certainty.UNLIKELY
    else:
        certainty = Certainty.NO
    if call.is_on("generator"):  # It is a random generator in PyTorch, and a source of data elsewhere.
        certainty = min(certainty, Certainty.POSSIBLE)
    return Draw(certainty, seeds, generator)


def draws_later(call: CallShape) -> bool:
    """Judge whether a call makes an object that uses a global random generator, as `KFold(shuffle=True)` does."""
    if _has_seed(call) or conventions.is_iterator(call.name) or not conventions.makes_instance(call.name):
        return False
    if conventions.draws_later(call.name) or call.is_on("shuffle") or call.is_on("probability"):
        return True
    return any(map(conventions.random_option, call.texts))


def _has_seed(call: CallShape) -> bool:
    return any(map(call.is_on, _SEED_KEYWORDS))


# --- which files a call writes ---


class Write(NamedTuple):
    """How a call writes a file.

    Attributes:
        certainty: CERTAIN if its name says so, and LIKELY if its module or its arguments do. It is POSSIBLE for an
            export such as `imsave`.
        has_mode: Whether an argument such as "w" or "r+" makes it open a file for writing.
        appends: Whether that mode adds to a file which others may have written.
        paths: The positions of the arguments that may be the path, as far as they are known.
        owner_is_path: Whether its owner may be the path, as in `path.write_text(text)`.
    """

    certainty: Certainty
    has_mode: bool = False
    appends: bool = False
    paths: range = range(0)
    owner_is_path: bool = False


def write_of(call: CallShape, *, has_target: bool = False) -> Write:
    """Judge whether a call writes a file.

    Args:
        has_target: Whether an argument is known to be a file. Without one, `df.to_html(na_rep="-")` returns a text.
    """
    name = call.name
    certainty = _certainty_of_write(call, has_target=has_target)
    is_writer = catalog.writes_file(name) or catalog.writes_given_file(name)
    texts = call.texts if is_writer or conventions.opens_file(name) else ()
    modes = [text for text in texts if _WRITING_MODE.fullmatch(text) or _UPDATING_MODE.fullmatch(text)]
    if not (is_writer or modes) or conventions.makes_folder(name):
        return Write(certainty, bool(modes))
    # For an archive or a store, "a" adds named members.
    appends = any(mode.startswith("a") for mode in modes) and (name == "open" or not conventions.opens_file(name))
    owner_is_path = name in ("open", "write_text", "write_bytes")
    paths = 2 if name in ("dump", "save") else 1
    if name in ("write", "write_text", "write_bytes"):
        paths = 0  # The argument is the content.
    return Write(certainty, bool(modes), appends, range(min(paths, call.positional)), owner_is_path)


def _certainty_of_write(call: CallShape, *, has_target: bool) -> Certainty:
    name = call.name
    if catalog.writes_file(name):
        return Certainty.CERTAIN
    is_reader = conventions.reads_file(name)
    if catalog.of_file_system(call.origin) or (is_reader and any(map(_WRITING_MODE.fullmatch, call.texts))):
        return Certainty.LIKELY
    if call.positional and catalog.writes_given_file(name):
        return Certainty.LIKELY
    if catalog.exports_file(name) or (is_reader and any(map(_ARCHIVING_MODE.fullmatch, call.texts))):
        return Certainty.POSSIBLE
    if has_target and (catalog.writes_given_file(name) or catalog.exports_to_given_file(name)):
        return Certainty.POSSIBLE
    return Certainty.NO
