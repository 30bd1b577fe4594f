"""What a call into a library does and returns, for the reader of effects.

The judge in `libraries.calls` sees only the shape of a call. The reader also knows its objects: that the owner is a
figure, or that an argument is a path. `LibraryCall` gives the judge the shape, and adds what follows from the objects:

    df.to_html(buf="all.html")     acts: FORMATS, WRITES_FILE    The judge suspects an export, and the text is a path.
    ax.grid()                      acts: PLOTS                   The owner is a part of a figure.
    pairs = zip(rows, names)       result: an iterator that refers to both lists
"""

from __future__ import annotations

import ast
import inspect
import itertools
import re
import sys
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from types import FunctionType
from typing import Any

from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.libraries.calls import (
    CallShape,
    Certainty,
    change_by_method,
    draw_of,
    draws_later,
    may_be_on,
    outputs_of,
    write_of,
)
from mpreg_lab.workflow.steps.attributes import attribute_of

from .objects import NOTHING, Existing, Object, Trait, Value, constant, has, is_table, items, new, part, reach, union
from .texts import files_in, text_of


class Act(Enum):
    """Something that a statement does outside of its variables."""

    PRINTS = auto()
    FORMATS = auto()
    PLOTS = auto()
    MAY_PLOT = auto()  # It is there for an effect that its name does not tell.
    OPENS_FIGURE = auto()  # Before it plots anything.
    CLOSES_FIGURE = auto()  # After all that it plots.
    SELECTS_FIGURE = auto()
    SEEDS = auto()
    DRAWS = auto()
    READS_FILE = auto()
    LISTS_FILES = auto()
    WRITES_FILE = auto()
    MAKES_FOLDER = auto()
    REMOVES_FILE = auto()  # Or it moves one. Both are writes too.
    RUNS_ALONE = auto()  # It reads the clock, or changes a setting for a while.
    ASSERTS = auto()
    DIFFERENTIATES = auto()  # Gradients flow back through the statements before it.
    NEEDS_FRONTEND = auto()
    NEEDS_NAMESPACE = auto()  # It names variables in a text.


FILE_ACTS = frozenset((Act.READS_FILE, Act.LISTS_FILES, Act.WRITES_FILE))
_FILE_NAME = re.compile(r"[^:]?.?[^:*?]{0,500}\.[A-Za-z]\w*")
_ACTS_BY_NAME = {
    Act.PRINTS: conventions.prints,
    Act.FORMATS: conventions.formats,
    Act.PLOTS: conventions.plots,
    Act.READS_FILE: conventions.reads_file,
    Act.LISTS_FILES: conventions.lists_files,
    Act.MAKES_FOLDER: conventions.makes_folder,
    Act.REMOVES_FILE: conventions.removes_files,
}


def acts_by_name(name: str) -> Iterator[Act]:
    """Yield what a call does of which only the last name is known."""
    yield from (act for act, matches in _ACTS_BY_NAME.items() if matches(name))
    if draw_of(CallShape(name)).certainty >= Certainty.UNLIKELY:
        yield Act.DRAWS
    if write_of(CallShape(name)).certainty >= Certainty.LIKELY:
        yield Act.WRITES_FILE


@dataclass
class LibraryCall:
    """A call of a function or method whose code is not the user's.

    Attributes:
        origin: The full name of a function. Empty for a method.
        owner: The object of a method.
        given: All arguments.
        is_unused: Whether its result is discarded, so that it is there for its effect.
        callee: The object that is called, unless it is a method.
        returned: What the functions of the user that it wraps or receives have returned.
        chosen: See `places.chosen_by`. It is that of the statement's own call which has led to this one.
    """

    existing: Existing
    node: ast.Call
    name: str
    origin: str
    owner: Value
    args: list[Value]
    keywords: dict[str, Value]
    given: Value
    is_unused: bool
    callee: Value = NOTHING
    returned: Value = NOTHING
    chosen: frozenset[str] = frozenset()

    @cached_property
    def _function(self) -> Any:
        """The function itself. None for a method, and before its module is imported."""
        return self.existing.member(self.origin)

    @cached_property
    def shape(self) -> CallShape:
        """The call as the judge sees it."""
        keywords = {keyword: self.is_on(keyword) for keyword in self.keywords}
        texts = [each.text for each in self.given if each.text]
        is_method = bool(self.owner)
        return CallShape(
            self.name, self.origin, is_method, self.is_unused, len(self.args), keywords, texts, self._function
        )

    def _takes(self, *parameters: str) -> bool:
        """Whether the function is known to have one of these parameters."""
        function = self._function
        code = attribute_of(inspect.unwrap(function), "__code__") if type(function) is FunctionType else None
        if code is None:
            return False
        return not set(parameters).isdisjoint(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])

    def may_plot(self) -> bool:
        """Whether it is there for its effect, and its library may have functions that draw."""
        if not self.is_unused or change_by_method(self.name).certainty is Certainty.CERTAIN:
            return False
        package = self.origin.partition(".")[0]
        if not package:
            return has(self.owner, Trait.UNFAMILIAR)
        return package not in sys.stdlib_module_names and not catalog.is_familiar(package)

    def is_opaque(self) -> bool:
        """Whether it may run code that writes files. Only Python's own functions and containers are known not to."""
        origins = {self.origin, *(each.origin for each in self.given)} - {""}
        if self.name in ("eval", "exec") or not all(catalog.opens_no_files(each.partition(".")[0]) for each in origins):
            return True
        if self.origin:
            return False
        return not self.owner or any(each.traits.isdisjoint((Trait.CONTAINER, Trait.CONSTANT)) for each in self.owner)

    def _given_files(self, *, any_keyword: bool = True) -> list[str]:
        """Return the arguments that are fully known, and look like the path of a file."""
        named = [value for key, value in self.keywords.items() if any_keyword or conventions.names_file(key)]
        texts = map(text_of, (*self.args, *named))
        return [text for text in texts if text.isprintable() and _FILE_NAME.fullmatch(text)]

    def files_for_native_code(self, acts: Collection[Act]) -> list[str]:
        """Return the files that it may use unseen. The files of known writers already decide the order of lines."""
        is_of_python = self.origin.partition(".")[0] in sys.stdlib_module_names
        if is_of_python or Act.WRITES_FILE in acts or not self.is_opaque():
            return []
        return self._given_files()

    @cached_property
    def _write(self) -> Certainty:
        """How certain it is that it writes a file."""
        targets = [value for key, value in self.keywords.items() if conventions.names_file(key) and self.is_on(key)]
        # In `to_html(na_rep="n.a")`, the text is no file.
        has_target = bool(self._given_files(any_keyword=False)) or any(not has(each, Trait.LOCAL) for each in targets)
        return write_of(self.shape, has_target=has_target).certainty

    def exports_file(self) -> bool:
        """Whether it is an export, which `acts` only takes for a write if the path is known."""
        return self._write is Certainty.POSSIBLE

    def is_on(self, keyword: str) -> bool:
        """Whether a keyword argument is given, and may be something else than False or None."""
        return any(may_be_on(each.value) for each in self.node.keywords if each.arg == keyword)

    def outputs(self) -> Value:
        """Return the arguments that it may write its result to."""
        places = outputs_of(self.shape)
        return union(self.args[place] if isinstance(place, int) else self.keywords[place] for place in places)

    def is_setting(self) -> bool:
        """Whether it changes a setting of the process."""
        origin = self.origin
        if catalog.sets_style(origin) or catalog.sets_format(origin) or catalog.sets_process(origin):
            return self.name not in ("get", "keys", "items", "copy")
        # Such as `sys.path.append`, but not `os.remove`.
        return (
            self.is_unused
            and origin.count(".") > 1
            and self.name in ("append", "insert", "update", "setdefault", "setLevel", "addHandler")
        )

    def acts(self) -> Iterator[Act]:
        """Yield what it does outside of its arguments."""
        name, origin = self.name, self.origin
        yield from (act for act, matches in _ACTS_BY_NAME.items() if matches(name))
        yield from self._acts_on_figures()
        draw = draw_of(self.shape, takes_seed=self._takes("random_state"), receives_random=self._receives_random())
        if draw.seeds is Certainty.CERTAIN:
            yield Act.SEEDS
        elif draw.certainty >= Certainty.UNLIKELY and not has(self.owner, Trait.ITERATOR):  # `rng` has its own state.
            yield Act.DRAWS
        if self._writes_file():
            yield Act.WRITES_FILE
            if catalog.moves_files(origin) or self.moves_path():
                yield Act.REMOVES_FILE
        if catalog.of_clock(origin) or catalog.sets_context(origin):
            yield Act.RUNS_ALONE
        if catalog.of_frontend(origin) or self._makes_widget() or has(self.given, Trait.WIDGET):
            yield Act.NEEDS_FRONTEND
        if conventions.added_by_tqdm(name):
            yield Act.NEEDS_FRONTEND
        if catalog.of_streams(origin):
            yield Act.PRINTS
        if name == "backward" or ".autograd." in origin:
            yield Act.DIFFERENTIATES

    def _acts_on_figures(self) -> Iterator[Act]:
        name, origin = self.name, self.origin
        edits_figure = has(self.owner, Trait.FIGURE) and not name.startswith(("save", "get_"))
        edits_figure |= has(self.keywords.get("ax", ()), Trait.FIGURE)
        if catalog.of_pyplot(origin) or self.accessor == "plot" or edits_figure or self._takes("ax"):
            yield Act.PLOTS
            if name == "figure" and (self.args or "num" in self.keywords):
                yield Act.SELECTS_FIGURE
            elif origin and conventions.opens_figure(name):
                yield Act.OPENS_FIGURE
            elif origin and conventions.closes_figure(name):
                yield Act.CLOSES_FIGURE

    @property
    def accessor(self) -> str:
        """The attribute that has the method, such as "plot" for `table.plot.bar()`."""
        return getattr(getattr(self.node.func, "value", None), "attr", "")

    def plots_columns(self) -> bool:
        """Whether it draws columns of a table. pandas opens a figure for that, unless it is given the axes."""
        is_plot = not self.origin and "plot" in (self.name, self.accessor) and not has(self.owner, Trait.FIGURE)
        return is_plot and "ax" not in self.keywords and ("x" in self.keywords or "y" in self.keywords)

    def _writes_file(self) -> bool:
        if self.exports_file() and self._given_files():  # For computed paths, see `Reader.on_library_call`.
            return True
        return self._write >= Certainty.LIKELY or (bool(self.args) and self.moves_path())

    def moves_path(self) -> bool:
        """Whether it is `rename` or `replace` of a path. Strings and tables have methods with these names too."""
        if self.keywords or not (self.name == "rename" or (self.name == "replace" and len(self.args) == 1)):
            return False
        return (self.is_unused and self.name == "rename") or bool(files_in([text_of(self.owner)]))

    def _makes_widget(self) -> bool:
        return bool(catalog.of_widgets(self.origin)) or self.is_on("display_id") or has(self.owner, Trait.WIDGET)

    def _receives_random(self) -> bool:
        """Whether its owner or an argument has an object that uses a global random generator."""
        return has(reach(self.owner | self.given), Trait.RANDOM)

    def result(self, *, plots: bool) -> Value:
        """Return its result, with what that shares with the arguments."""
        name = self.name
        inputs = self.owner | self.given
        if catalog.returns_settings(self.origin):
            return constant(origin=self.origin)
        if self.origin == "re.compile":
            return constant(origin="re.Pattern")
        if catalog.draws_on_image(self.origin):
            return new(Trait.LOCAL, Trait.VIEW, parts=self.given)
        if catalog.returns_views(self.origin):
            return new(parts=self.given)
        if plots or has(self.owner, Trait.FIGURE):
            return frozenset(each for each in inputs if Trait.FIGURE in each.traits) or new(Trait.FIGURE)
        if (iterator := self._iterator()) is not None:
            return iterator
        if conventions.returns_part(name) and not (self.owner and name in ("min", "max")):
            return self._part()
        return new(*self._traits_of_result(), parts=self._kept())

    def _iterator(self) -> Value | None:
        """Return the result if each use changes it, or if it cannot be sent."""
        name = self.name
        inputs = self.owner | self.given
        yielded = inputs | items(inputs) | new(parts=items(inputs))  # The last is a tuple, as of `zip`.
        if self._is_lazy() or catalog.of_local(self.origin) or conventions.is_local(name):
            return None if self.origin.startswith("PIL.") else new(Trait.ITERATOR, Trait.LOCAL, parts=yielded)
        if self.origin.startswith("itertools.") or (conventions.is_iterator(name) and not self.owner):
            traits = [Trait.LOCAL] if has(inputs, Trait.LOCAL) else []
            if name == "iter":
                traits.append(Trait.ADVANCED)
            return new(Trait.ITERATOR, *traits, parts=yielded)
        return None

    def _is_lazy(self) -> bool:
        """Whether its arguments or its owner make the result one that is read later."""
        name = self.name
        is_lazy = self.is_on("chunksize") or (name == "glob" and not self.origin)
        is_lazy |= name == "load" and any(each.text.endswith(".npz") for each in reach(self.given))
        is_lazy |= name == "split" and has(self.owner, Trait.INSTANCE)
        is_lazy |= self.origin.startswith("itertools.") and "__reduce__" not in vars(itertools.chain)  # Python 3.14
        return is_lazy

    def _part(self) -> Value:
        """Return a result that is the owner, an argument, or a part of them."""
        if self.owner and self.name.endswith("fit"):
            return self.owner
        found = part(self.owner or self.given) | new()
        if len(self.args) > 1 and self.name in ("min", "max", "get"):  # As in `max(a, b)` and `get(key, default)`.
            found |= union(self.args[bool(self.owner) :])
        return found

    def _kept(self) -> set[Object]:
        """Return the objects of the inputs that a new result refers to."""
        inputs = self.owner | self.given
        parts = {each for each in inputs if each.text}
        if conventions.keeps_items(self.name):
            parts |= {each for each in items(inputs) if Trait.ITERATOR not in each.traits}
        if conventions.keeps_arguments(self.name):
            parts |= {each for each in inputs | items(self.owner) if Trait.ITERATOR not in each.traits}
            parts |= items(inputs).union(self.keywords.get("random_state", ()))
        return parts

    def _traits_of_result(self) -> list[Trait]:
        name = self.name
        traits = [Trait.GROWS, Trait.CONTAINER] if name == "defaultdict" else []
        if self._makes_widget():
            traits.append(Trait.WIDGET)
        if conventions.makes_table(name) and (is_table(self.owner) or catalog.of_tables(self.origin)):
            traits.append(Trait.TABLE)
        if conventions.makes_instance(name):
            traits.append(Trait.INSTANCE)
            if draws_later(self.shape) or self._receives_random():
                traits.append(Trait.RANDOM)
            if self.origin and not catalog.is_familiar(self.origin.partition(".")[0]):
                traits.append(Trait.UNFAMILIAR)
        return traits
