"""The names that the code of a function mentions, and the variables into which it writes.

Nodes often lack the source of a function, so this reads its instructions:

    def step(n):                   # mentions: grid, with the path ("fill",), and scale
        grid.fill(n * scale)       # written_by: grid and fill

The judge in `libraries.calls` says which methods write.
"""

from __future__ import annotations

import dis
import functools
import re
import sys
from collections.abc import Iterator
from itertools import pairwise, takewhile
from types import CodeType
from typing import Any, NamedTuple

from mpreg_lab.libraries.calls import CallShape, Certainty, change_of_owner

from .texts import names_in, words_in

Path = tuple[str, ...]
"""The attributes that follow a name: ("io", "SEP") in `config.io.SEP`. Empty: the object itself is used."""

_EVALUATE = frozenset(("eval", "evaluate", "query", "sql"))
_IMPORT = ("import_module", "__import__")
_BY_TEXT = ("eval", "exec", "globals")
_CONSTANT_USE = re.compile(r"(CALL LOAD_(ATTR|METHOD) )?LOAD_CONST CALL\b|CALL LOAD_CONST (BINARY_SUBSCR|BINARY_OP)")
ATTRIBUTE = ("LOAD_ATTR", "LOAD_METHOD")
IS_KNOWN = sys.version_info < (3, 16)
"""Whether the instructions of this Python were checked. Otherwise, code may do more than its readers find."""
_WITHOUT_MEANING = ("EXTENDED_ARG", "PUSH_NULL", "PRECALL", "NOP", "NOT_TAKEN")
_SYNONYMS = {
    **dict.fromkeys(("LOAD_COMMON_CONSTANT", "LOAD_SMALL_INT", "RETURN_CONST"), "LOAD_CONST"),
    **dict.fromkeys(("LOAD_FAST_BORROW", "LOAD_FAST_CHECK"), "LOAD_FAST"),
    **dict.fromkeys(("LOAD_CLASSDEREF", "LOAD_FROM_DICT_OR_DEREF"), "LOAD_DEREF"),
    **dict.fromkeys(("LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"), "LOAD_GLOBAL"),
}
_PAIR = re.compile(r"((?:LOAD|STORE)_FAST)(?:_BORROW)?_((?:LOAD|STORE)_FAST)(?:_BORROW)?")


class Instruction(NamedTuple):
    """An operation and its argument, named as in `dis`."""

    opname: str
    argval: Any


def instructions(code: CodeType) -> list[Instruction]:
    """Return the instructions of some code. Those for constants and variables are the same in each Python."""
    found: list[Instruction] = []
    for each in dis.get_instructions(code):
        if pair := _PAIR.fullmatch(each.opname):
            found += map(Instruction, pair.groups(), each.argval)
        elif each.opname not in _WITHOUT_MEANING:
            found.append(Instruction(_SYNONYMS.get(each.opname, each.opname), each.argval))
    return found


class Mentions(NamedTuple):
    """The names in the code of a function and of the functions and classes inside it.

    Attributes:
        variables: Global and free variables, each with the ways in which it is read.
        assigned: The variables that are assigned or deleted.
        imports: The modules that are imported: their level, their name, and the names that are taken from them.
        texts: The string constants.
        in_texts: The words in them that can be evaluated as names.
        computes_names: Whether it looks up variables or modules by names that are only known when it runs.
        names: All names of variables and attributes that are not local.
    """

    variables: dict[str, tuple[Path, ...]]
    assigned: frozenset[str]
    imports: tuple[tuple[int, str, tuple[str, ...]], ...]
    texts: tuple[str, ...]
    in_texts: tuple[str, ...]
    computes_names: bool
    names: frozenset[str]


@functools.lru_cache(4096)
def mentions(code: CodeType) -> Mentions:
    """Return the names in some code."""
    variables: dict[str, dict[Path, None]] = {}
    assigned: set[str] = set()
    imports: list[tuple[int, str, tuple[str, ...]]] = []
    texts: list[str] = []
    names: set[str] = set()
    computes_names = False
    for inner in with_inner(code):
        names.update(inner.co_names)
        found = instructions(inner)
        for place, instruction in enumerate(found):
            operation, value = instruction.opname, instruction.argval
            if operation == "IMPORT_NAME":
                imports.append((found[place - 2].argval, value, found[place - 1].argval or ()))
            elif operation == "LOAD_CONST":  # A docstring is never loaded.
                texts += _texts_in(value)
            elif operation.endswith("_GLOBAL") or (operation.endswith("DEREF") and value in code.co_freevars):
                after = found[place + 1 : place + 20]
                path = tuple([each.argval for each in takewhile(lambda each: each.opname in ATTRIBUTE, after)])
                variables.setdefault(value, {})[path] = None
                if not operation.startswith("LOAD"):
                    assigned.add(value)
                computes_names |= value in _BY_TEXT and not _takes_constant(after)
                if value in _IMPORT and not _takes_constant(after):
                    computes_names = True
            elif operation in ATTRIBUTE and value in _IMPORT:
                computes_names |= not _takes_constant(found[place + 1 : place + 20])
    computes_names |= "modules" in names and ("__name__" in variables or "__main__" in texts)
    if not names.isdisjoint(_IMPORT):
        imports += [(0, text, ()) for text in texts if all(map(str.isidentifier, text.split(".")))]
    is_code = not variables.keys().isdisjoint(_BY_TEXT)
    evaluates = not _EVALUATE.isdisjoint(names)
    in_texts = [
        name
        for text in texts
        for name in (words_in(text) if is_code or (evaluates and text.isidentifier()) else names_in(text))
    ]
    if not IS_KNOWN:
        in_texts += sorted(names)  # Any of them may be a variable.
    return Mentions(
        {name: tuple(paths) for name, paths in variables.items()},
        frozenset(assigned),
        tuple(dict.fromkeys(imports)),
        tuple(texts),
        tuple(dict.fromkeys(name for name in in_texts if name not in code.co_varnames)),
        computes_names,
        frozenset(names),
    )


@functools.lru_cache(4096)
def written_by(code: CodeType) -> frozenset[str]:
    """Return the outer variables into which some code visibly writes, and the attributes on the way.

    Examples are `counts[key] += 1` and `log.rows[key].append(x)`. A write through a local name is not found.
    """
    written: set[str] = set()
    for inner in with_inner(code):
        discarded = _discarded_calls(inner)
        for chain in chains_in(inner).values():
            if any(_is_outer(each, code) for each in chain) and _writes(chain, discarded):
                written.update(each.argval for each in chain if type(each.argval) is str)
    return frozenset(written)


def chains_in(code: CodeType) -> dict[object, list[dis.Instruction]]:
    """Group the instructions by their place in the source. All links of `log.rows[key].append(x)` begin at one."""
    chains: dict[object, list[dis.Instruction]] = {}
    for each in dis.get_instructions(code):
        if each.positions is not None and each.opname not in _WITHOUT_MEANING:
            chains.setdefault(_start(each), []).append(each)
    return chains


def _start(instruction: dis.Instruction) -> object:
    return instruction.positions and (instruction.positions.lineno, instruction.positions.col_offset)


@functools.lru_cache(4096)
def only_submitted(code: CodeType) -> dict[str, frozenset[str]]:
    """Return the outer variables that are only used as `f` in `pool.submit(f, x)` or `pool.options(...).map(f, xs)`.

    Each has the outer variables that stand for `pool`.
    """
    pools: dict[str, set[str]] = {}
    used: set[str] = set()
    for inner in with_inner(code):
        chains = chains_in(inner)
        found = [each for each in dis.get_instructions(inner) if each.opname not in _WITHOUT_MEANING]
        for before, each in zip([None, *found], found, strict=False):
            if not _is_outer(each, code):
                continue
            is_whole = chains.get(_start(each)) == [each]  # It does not begin a call or another expression.
            if is_whole and before is not None and (pool := _pool_of(before, chains, code)):
                pools.setdefault(each.argval, set()).add(pool)
            else:
                used.add(each.argval)
    return {name: frozenset(names) for name, names in pools.items() if name not in used}


def _pool_of(method: dis.Instruction, chains: dict[object, list[dis.Instruction]], code: CodeType) -> str:
    """Return the outer variable whose `submit` or `map` an instruction loads for a call. Empty: it does not."""
    chain = chains.get(_start(method))
    if not chain or method.opname not in ATTRIBUTE or method.argval not in ("submit", "map"):
        return ""
    place = chain.index(method)
    has_only_options = all(each.argval == "options" for each in chain[:place] if each.opname in ATTRIBUTE)
    is_called = any(each.opname.startswith("CALL") for each in chain[place:])
    return str(chain[0].argval) if has_only_options and is_called and _is_outer(chain[0], code) else ""


def _discarded_calls(code: CodeType) -> set[int]:
    """Return the offsets of the calls whose results are not used."""
    pairs = pairwise(dis.get_instructions(code))
    return {each.offset for each, then in pairs if each.opname.startswith("CALL") and then.opname == "POP_TOP"}


def _writes(chain: list[dis.Instruction], discarded: set[int]) -> bool:
    """Whether a chain assigns, deletes, or has a method that may change a container or an array.

    A false alarm has a large variable read for each batch of calls. So an unlikely change does not count.
    """
    is_unused = False
    for each in reversed(chain):
        if each.opname.startswith(("STORE_", "DELETE_")):
            return True
        is_unused |= each.offset in discarded
        if each.opname in ATTRIBUTE:
            shape = CallShape(each.argval, is_method=True, is_unused=is_unused)
            # A special method is called on `super()` or `object`, which only look like variables.
            if change_of_owner(shape).is_of_items(Certainty.POSSIBLE) and not shape.name.startswith("__"):
                return True
            is_unused = False  # This attribute uses the value before it.
    return False


def _is_outer(instruction: dis.Instruction, code: CodeType) -> bool:
    if instruction.opname.endswith("DEREF"):
        return instruction.argval in code.co_freevars
    return instruction.opname.endswith("_GLOBAL")


def with_inner(code: CodeType) -> Iterator[CodeType]:
    """Yield some code, and that of the functions and classes inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from with_inner(constant)


def _texts_in(constant: object) -> list[str]:
    if isinstance(constant, (tuple, frozenset)):
        return sorted(text for item in constant for text in _texts_in(item))
    return [constant] if isinstance(constant, str) else []


def _takes_constant(after: list[Instruction]) -> bool:
    """Whether the instructions after a function are those of `f("text")`, `f()["text"]` or `f().get("text")`."""
    operations = " ".join(each.opname for each in after)
    return _CONSTANT_USE.match(operations) is not None
