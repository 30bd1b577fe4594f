"""Whether two statements must keep their order, because they may use one file, database or service, or run programs.

They must if one of them may write. The exceptions are like calls of one function that fixes its request or program,
texts that show different files or hosts, and posts whose results are both kept.
"""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Collection, Iterable
from fnmatch import fnmatchcase
from functools import cached_property
from itertools import combinations, product, starmap

from mpreg_lab.cells.reading.effects import Effects
from mpreg_lab.cells.reading.library_calls import FILE_ACTS, Act
from mpreg_lab.cells.reading.objects import Place
from mpreg_lab.cells.reading.places import COMMITS, LOCKS, WITHOUT_ROWS, Access
from mpreg_lab.cells.reading.scripts import files_named_in, has_independent_runs
from mpreg_lab.cells.reading.texts import GAP, files_in, may_be_equal, words_in
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.workflow.cell_lines import FOR_FILE

from .flow import Statement
from .rewriting import call_place
from .syntax import Wait

_PATH = re.compile(r"\S*\.[A-Za-z]\w*")
_WITHOUT_CONTENT = ("connect", "isdir", "is_dir")
"""Calls that name a path, but read nothing that an earlier item of a loop has written there."""
_READS = frozenset((Act.READS_FILE, Act.LISTS_FILES))


class Footprint:
    """What a statement uses outside of Python.

    Args:
        written: The paths that the statements above it write. A script among them cannot be read yet.

    Attributes:
        is_bare: Whether it discards the result of a call that uses a place. That call counts as a write.
        writes_place: Whether it may write a database or to a service, or runs a program.
    """

    def __init__(self, statement: Statement, written: Collection[str] = ()) -> None:
        self.statement = statement
        scripts = {each.script for each in statement.effects.accesses}
        self._script = scripts.pop() if len(scripts) == 1 else ""
        if self._script and any(may_be_equal(os.path.normpath(self._script), path) for path in written):
            self._script = ""
        self.effects = effects = statement.effects
        bare = [getattr(*call_place(node)) for node in ast.walk(statement.node) if isinstance(node, ast.Expr)]
        # In `requests.post(url).raise_for_status()`, both calls are bare.
        for call in bare:
            if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute):
                bare.append(call.func.value)
        of_bare = {access for call in bare for access in effects.accesses_by_call.get(call, ())}
        self.is_bare = bool(of_bare)
        accesses = [each._replace(writes=True) if each in of_bare else each for each in effects.accesses]
        self.accesses = sorted(accesses, key=lambda each: (not each.writes, each.place.name, each.verb))
        self.writes_place = any(each.writes for each in accesses)

    @cached_property
    def paths(self) -> list[str]:
        """Its texts that look like the path of a file."""
        return [text for text in self.effects.texts if _PATH.fullmatch(text[-200:].replace(" ", ""))]

    @cached_property
    def words(self) -> set[str]:
        """The words in its texts, which can be folders."""
        return {word.strip("./") for word in words_in(self.effects.texts)}

    @cached_property
    def files(self) -> list[Access]:
        """Its use of files, except through programs and connections."""
        acts = self.effects.acts
        if not acts & FILE_ACTS:
            return []
        paths = [] if Act.LISTS_FILES in acts else self.paths
        if any(each.place is Place.PROGRAMS for each in self.accesses):
            return [Access(Place.FILES, True, path) for path in files_in(paths)]
        if self.accesses and Act.REMOVES_FILE not in acts:  # `connect` and `response.read` have the names of such acts.
            return [Access(Place.FILES, Act.WRITES_FILE in acts, path) for path in paths]
        return [Access(Place.FILES, Act.WRITES_FILE in acts, path) for path in paths or ["", *self.paths]]

    @cached_property
    def shape(self) -> object:
        """What like calls have in common. None: it is like no other statement."""
        effects = self.effects
        is_call = bool(effects.called) and isinstance(self.statement.node, ast.Assign | ast.Expr)
        functions = {ast.unparse(call.func).rpartition(".")[2] for call in effects.accesses_by_call}
        if is_call and self._script and not self.written_files and has_independent_runs(self._script):
            return functions, self._script  # Another function can go on to read what all runs have written.
        if not is_call or not _only_data_differs(effects.accesses, is_bare=self.is_bare):
            return None
        return functions, self.is_bare, {each._replace(address="") for each in effects.accesses}

    @cached_property
    def written_files(self) -> list[Access]:
        """Its writes of files, except through programs and connections. Their paths can be unknown."""
        if not self.effects.writes_file:
            return []
        return [each for each in self.files if each.writes] or [Access(Place.FILES, writes=True)]

    @cached_property
    def hidden_writes(self) -> list[Access]:
        """Its writes that the cache of another statement may not see."""
        writes = [each for each in self.accesses if each.writes and not each.only_reports]
        changes = [each for each in writes if not (catalog.is_compared(each.system) and each.verb in (LOCKS, COMMITS))]
        return changes + self.written_files

    @cached_property
    def included(self) -> set[str]:
        """The names of files that its programs may use unseen, because a script or an input file has them."""
        if not any(each.place is Place.PROGRAMS for each in self.accesses):
            return set()
        named = files_in(self.effects.texts)
        declared = files_in(ast.unparse(option) for _, option in self.statement.written.options)
        found = {_file_name(path) for file in set(named) for path in files_named_in(file)}
        return found - {_file_name(path) for path in named + declared}

    @cached_property
    def arguments(self) -> list[str]:
        """The files that the line itself names, in order."""
        constants = (node.value for node in ast.walk(self.statement.node) if isinstance(node, ast.Constant))
        return files_in(value for value in constants if isinstance(value, str))


def wait_between(earlier: Footprint, later: Footprint) -> Wait | None:
    """Return why a statement must wait for an earlier one. None: it need not."""
    line = earlier.statement.node.lineno
    if _append_to_one_file(earlier.effects, later.effects):
        return Wait(_reason(line, Access(Place.FILES, writes=True)))
    if earlier.accesses or later.accesses:
        if _are_like(earlier, later):
            return None
        if writes_included_file(earlier, later):
            return Wait(f"line {line} {FOR_FILE}", outdates=True)
        pairs = [*product(earlier.accesses, later.accesses + later.files), *product(earlier.files, later.accesses)]
        pairs += product(earlier.written_files, [each for each in later.accesses if each.place is Place.PROGRAMS])
        met = [pair for pair in pairs if (pair[0].writes or pair[1].writes) and _may_meet(*pair, earlier, later)]
        if met:
            outdates = any(first in earlier.hidden_writes and _is_unseen(first, second) for first, second in met)
            return Wait(_reason(line, met[0][0]), outdates)
    if _may_share_file(earlier, later):
        # The cache compares the files themselves.
        return Wait(_reason(line, Access(Place.FILES, Act.WRITES_FILE in earlier.effects.acts)))
    return None


def _append_to_one_file(first: Effects, second: Effects) -> bool:
    """Whether the rows of two statements may end up in one file. Even like calls then keep their order."""
    paths = [[each.address for each in user.file_changes if each.effect is Effect.APPENDED] for user in (first, second)]
    return any(starmap(may_be_equal, product(*paths)))


def may_outdate(earlier: Footprint, later: Footprint) -> bool:
    """Whether a wait between two statements can outdate a cached result. It is quicker than `wait_between`."""
    is_unseen = any(_is_unseen(write, use) for write in earlier.hidden_writes for use in later.accesses)
    return is_unseen or writes_included_file(earlier, later)


def writes_included_file(earlier: Footprint, later: Footprint) -> bool:
    """Whether a statement writes a file that a later program may include, as `gcc main.c` does with `sizes.h`."""
    if not earlier.effects.writes_file or not later.included:
        return False
    return not later.included.isdisjoint(map(_file_name, written_paths(earlier.effects)))


def _file_name(path: str) -> str:
    return path.rpartition("/")[2]


def sees_all_items(earlier: Footprint, later: Footprint) -> bool:
    """Whether each item of a fan-out may read what all items of an earlier one write, and not only its own file."""
    queries = [each for each in later.accesses if each.place is Place.DATABASE]
    if (queries and earlier.writes_place) or any(each.is_wide for each in later.accesses):
        return True
    scans = any(each.place is Place.FILES for each in later.accesses)
    may_have_views = any(catalog.queries_files(each.system) for each in queries)
    if (may_have_views and not scans) or (scans and any("*" in path for path in later.paths if " " not in path)):
        return True  # A view or an argument of the query has the pattern.
    written = written_paths(earlier.effects)
    return any(_includes_others(read, written) for read in later.effects.paths if not read.writes)


def written_paths(effects: Effects) -> set[str]:
    """Return the paths that a statement is known to write. The argument of `file.write` is none."""
    return {each.address for each in effects.paths if each.writes and not conventions.uses_open_file(each.verb)}


def _includes_others(read: Access, written: Collection[str]) -> bool:
    """Whether a file, folder or pattern that an item reads may include the files that other items have written."""
    address = read.address
    if conventions.tests_path(read.verb):
        return False
    if GAP in address:  # It can be the item's own folder, unless the items differ in the names of their files.
        named = [path for path in written if GAP in path.rpartition("/")[2]]
        return "*" in address and any(fnmatchcase(path, address) for path in named)
    is_opened = read.verb == "open" or conventions.uses_own_path(read.verb)  # A file needs no extension.
    is_file = bool(is_opened or _PATH.fullmatch(address)) and "*" not in address
    if not written:
        return not is_file
    patterns = [address] if is_file else [address, "*" if address == "." else f"{address}/*"]
    return any(may_be_equal(*pair) for pair in product(patterns, written))


def wait_between_posts(earlier: Footprint, later: Footprint) -> Wait | None:
    """Return a wait for two posts that are in order anyway. Without it, each reader would wait for each post."""
    first, second = (
        {(each.address, each.system) for each in user.hidden_writes if each.place is Place.SERVICE}
        for user in (earlier, later)
    )
    if not first or first != second:
        return None
    return Wait(_reason(earlier.statement.node.lineno, Access(Place.SERVICE, writes=True)), outdates=True)


def _are_like(earlier: Footprint, later: Footprint) -> bool:
    """Whether two statements call one function, and are as independent as the items of a fan-out."""
    return earlier.shape is not None and earlier.shape == later.shape and not _passes_file(earlier, later)


def are_peers(earlier: Footprint, later: Footprint) -> bool:
    """Whether two statements that write are like the items of a fan-out, which go on if one of them fails."""
    if earlier.effects.called and earlier.effects.called == later.effects.called:
        return True
    if earlier.is_bare or later.is_bare or earlier.effects.writes_file or later.effects.writes_file:
        return False
    requests = [each for each in (*earlier.accesses, *later.accesses) if each.writes]
    return earlier.writes_place and later.writes_place and _are_questions(*requests)


def has_ordered_calls(statement: Statement) -> bool:
    """Whether two calls of one line must keep their order, as in `count, total = insert(rows), revenue()`."""
    for (call, accesses), (other, others) in combinations(statement.effects.accesses_by_call.items(), 2):
        if (accesses == others and _only_data_differs(accesses)) or call in ast.walk(other) or other in ast.walk(call):
            continue
        for first, second in product(accesses, others):
            if first.place is second.place and (first.writes or second.writes) and not _are_questions(first, second):
                return True
    return False


def file_of_all_items(statement: Statement) -> str:
    """Return a file with a fixed path that each item of a loop may read and write. Empty: its code shows none."""
    effects = statement.effects
    uses = [each for each in effects.paths if GAP not in each.address and each.verb not in _WITHOUT_CONTENT]
    uses += [each._replace(writes=False) for each in effects.accesses if each.place is Place.PROGRAMS]
    queries = [each for each in effects.accesses if each.place is Place.DATABASE and each.verb not in WITHOUT_ROWS]
    uses += [each for each in queries if not effects.own_databases.get(each.address)]
    read, written = ({each.address for each in uses if each.writes == writes} for writes in (False, True))
    return min((read & written) - {""} - existing_files(statement), default="")


def existing_files(statement: Statement) -> set[str]:
    """Return the files that the items of a loop write only if they are missing, and that exist."""
    effects = statement.effects
    if statement.follows_removal or Act.REMOVES_FILE in effects.acts:
        return set()
    tested = {each.address for each in effects.paths if conventions.tests_file(each.verb)}
    found = set()
    for path in tested:
        uses = [each for each in (*effects.paths, *effects.accesses) if each.address == path]
        uses = [each for each in uses if not each.if_missing and not conventions.tests_file(each.verb)]
        if not any(each.writes for each in uses) and os.path.exists(path):  # noqa: PTH110  # Any text may come here.
            found.add(path)
    return found


def _only_data_differs(accesses: Collection[Access], *, is_bare: bool = False) -> bool:
    """Whether all calls with these accesses do the same, each with its own data."""
    for each in accesses:
        if each.place is Place.DATABASE:
            if each.verb not in (LOCKS, COMMITS) and (each.writes or (is_bare and not each.verb)):
                return False
        elif each.place is not Place.FILES:
            # As in `get(url) if body is None else post(url, body)`.
            is_chosen = each.is_optional and any(_is_alternative(each, other) for other in accesses)
            if is_chosen or not each.is_fixed:
                return False
    return True


def _is_alternative(first: Access, second: Access) -> bool:
    return first.place is second.place and first.verb != second.verb and (first.writes or second.writes)


def _are_questions(*accesses: Access) -> bool:
    """Whether some requests that count as writes are independent of each other, if their replies are kept."""
    if not all(each.place is Place.SERVICE and each.writes for each in accesses):
        return False
    # A download counts as a write if its function discards the reply.
    tests = conventions.creates_reply, conventions.asks, conventions.reads_place
    return all(any(matches(each.verb) for matches in tests) for each in accesses)


def _is_unseen(write: Access, use: Access) -> bool:
    """Whether a write may change what an access gets, although the cache finds no change."""
    if use.place is Place.PROGRAMS:
        return write.place is not Place.FILES or not use.address  # It compares the files on a command line.
    if use.is_in_memory:
        return write.is_in_memory
    if Place.FILES in (write.place, use.place) or catalog.is_compared(use.system) or catalog.is_compared(write.system):
        return False
    is_unknown = use.place is Place.DATABASE and "" in (write.system, use.system)
    return is_unknown or write.system == use.system


def _reason(line: int, access: Access) -> str:
    if access.place is Place.PROGRAMS:
        return f"line {line} runs a program"
    if not access.writes:
        return f"line {line} reads {access.place.value} that this line may change"
    return f"line {line} may write {'to ' if access.place is Place.SERVICE else ''}{access.place.value}"


def _passes_file(earlier: Footprint, later: Footprint) -> bool:
    """Whether two calls have one file in different places, as `convert("a.x", "b.x")` and `convert("b.x", "c.x")`."""
    first, second = earlier.arguments, later.arguments
    return any(first.index(file) != second.index(file) for file in {*first} & {*second})


def _may_meet(first: Access, second: Access, earlier: Footprint, later: Footprint) -> bool:
    """Whether two accesses, of which one writes, may affect each other."""
    places = {first.place, second.place}
    is_unknown = not first.address or not second.address
    if Place.SERVICE in places:
        are_questions = _are_questions(first, second) and not earlier.is_bare and not later.is_bare
        return len(places) == 1 and not are_questions and (is_unknown or first.address == second.address)
    if places == {Place.DATABASE}:
        return is_unknown or first.address == second.address
    if places == {Place.DATABASE, Place.FILES}:
        file, database, user = (first, second, earlier) if first.place is Place.FILES else (second, first, later)
        if not file.address:
            return Act.REMOVES_FILE in user.effects.acts
        if any(each.place is Place.DATABASE for each in user.accesses):
            return False  # Its access to that database decides.
        name = file.address.lower()
        return database.address in name if database.address else bool(conventions.is_database_file(name))
    if is_unknown or _in_folder(first.address, later.words) or _in_folder(second.address, earlier.words):
        return True
    # A program often names its output after its input.
    stems = [re.split(r"[/\\]", each.address.lower())[-1].partition(".")[0] for each in (first, second)]
    return stems[0] == stems[1] or not all(stems)


def _in_folder(path: str, folders: Collection[str]) -> bool:
    return any(path[: slash.start()].strip("./") in folders for slash in re.finditer(r"(?<=\w)/", path))


def _may_share_file(earlier: Footprint, later: Footprint) -> bool:
    first, second = earlier.effects, later.effects
    acts = first.acts | second.acts
    if not first.acts & FILE_ACTS or not second.acts & FILE_ACTS or Act.WRITES_FILE not in acts:
        return False
    if Act.MAKES_FOLDER in first.acts - second.acts and Act.WRITES_FILE in second.acts:
        return True
    are_like = bool(first.called) and first.called == second.called
    if not are_like and (_covers_path(first, second) or _covers_path(second, first)):
        return True
    are_named = bool(earlier.paths and later.paths)
    may_name_one = not are_named or _overlap(earlier.paths, later.paths)
    if (first.own_acts | second.own_acts) & FILE_ACTS:
        return Act.LISTS_FILES in acts or may_name_one
    if first.called == second.called:  # Calls of one function usually have a file each.
        return _passes_file(earlier, later)
    if Act.REMOVES_FILE in acts or (Act.WRITES_FILE in first.acts and second.acts & _READS):
        is_listed = Act.LISTS_FILES in acts and Act.WRITES_FILE not in first.acts & second.acts
        return is_listed or may_name_one
    if first.acts & _READS and earlier.files and later.files:
        return may_name_one
    # Functions that only write need an order if they change the same file.
    return any(not path.startswith((".", "_")) for path in {*earlier.paths} & {*later.paths})


def _covers_path(user: Effects, other: Effects) -> bool:
    """Whether a file, folder or pattern of one statement includes a path of another, and one of them changes it."""
    for whole, path in product(user.paths, other.paths):
        writes = whole.writes or Act.REMOVES_FILE in user.acts
        is_inside = path.address.startswith(f"{whole.address}/") and not conventions.tests_path(whole.verb)
        is_matched = conventions.matches_files(whole.verb) and fnmatchcase(path.address, whole.address)
        if (is_inside or is_matched) and (writes or path.writes):
            return True
        if whole.address == path.address and whole.writes != path.writes:
            return True
    return False


def _overlap(paths: Iterable[str], others: Collection[str]) -> bool:
    return any(path in other or other in path for path in paths for other in others)
