"""Draws cached cells that write, append, copy and remove files and folders, and compares them with plain Python.

Each cell runs three times, with an edit between. Plain Python runs each time too, in a copy of the folder in which
the old rows are marked. A hit may leave out a row only if the file still has it from an earlier execution.

    python -m tests.oracle.files --seeds 300 [--first 0] [--processes]
"""

from __future__ import annotations

import argparse
import contextlib
import random
import shutil
import sys
import tempfile
from collections import Counter
from pathlib import Path

from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

MAGICS = {"workflow": "%%mpreg_workflow --cache --assign", "parallel": "%%mpreg_parallel --cache --always"}
SETUP = """
import os, shutil
from pathlib import Path

def add(path, row, line):
    with open(path, "a") as file:
        file.write(f"{row}\\n")
    return line

def write(path, row, line):
    Path(path).write_text(f"{row}\\n")
    return line

def renew(path, row, line):
    Path(path).unlink(missing_ok=True)
    return add(path, row, line)

def fresh(folder, line):
    shutil.rmtree(folder, ignore_errors=True)
    os.makedirs(folder)
    return line
"""
FILES = ("a.csv", "b.log", "c", "d/e.txt")
"""`d` exists before and after each statement."""
STATEMENTS = (
    "write({path!r}, {row!r}, {line})",
    "with open({path!r}, 'w') as f{line}:\n    f{line}.write('title\\n' + {row!r} + '\\n')",
    "Path({path!r}).write_text('')",
    "add({path!r}, {row!r}, {line})",
    "v{line} = add({path!r}, {row!r}, {line})",
    "v{line} = [add({path!r}, k, {line}) for k in range({count})]",
    "v{line} = [add({path!r}, {row!r}, ({line}, k)) for k in range({count})]",
    "for k in range({count}):\n    add({path!r}, k, {line})",
    "for k in range({count}):\n    with open({path!r}, 'a') as f{line}:\n        print({line}, k, file=f{line})",
    "v{line} = [write(f'd/{{k}}.txt', {row!r}, {line}) for k in range({count})]",
    "v{line} = [renew(f'd/{{k}}.txt', {row!r}, {line}) for k in range({count})]",
    "renew({path!r}, {row!r}, {line})",
    "add({path!r}, {row!r}, {line})\nshutil.copy({path!r}, {other!r})",
    "shutil.rmtree('copy', ignore_errors=True)\nshutil.copytree('d', 'copy')",
    "Path({path!r}).unlink(missing_ok=True)",
    "if os.path.exists({path!r}):\n    os.remove({path!r})",
    "fresh('d', {line})",
    "shutil.rmtree('d')\nos.mkdir('d')",
)
_OLD = "old "


def executions_of(seed):
    """Return the three cells of a seed, each with the files that the user empties before it."""
    rng = random.Random(seed)
    paths = rng.sample(FILES, 2)
    numbers = iter(range(seed * 100, seed * 100 + 100))

    def statement():
        path, other = paths if rng.random() < 0.75 else reversed(paths)
        values = {"path": path, "other": other, "row": rng.choice("11xy"), "count": rng.randint(2, 4)}
        return rng.choice(STATEMENTS).format(line=next(numbers), **values)

    cell = [statement() for _ in range(rng.randint(2, 5))]
    edited = cell.copy()
    place = rng.randrange(len(cell))
    match rng.choice(["insert", "replace", "delete", "shorten"]):
        case "insert":
            edited.insert(place, statement())
        case "replace":
            edited[place] = statement()
        case "delete":
            del edited[place]
        case "shorten":
            edited = [each.replace("range(3)", "range(1)").replace("range(4)", "range(2)") for each in cell]
    order = rng.choice([(cell, cell, edited), (cell, edited, edited), (cell, edited, cell)])
    return [("\n".join(each), paths[: rng.random() < 0.15]) for each in order]


def rows_in(folder):
    files = [path for path in folder.rglob("*") if path.is_file()]
    return {path.relative_to(folder).as_posix(): Counter(path.read_text().splitlines()) for path in files}


def plain_rows(cell, folder):
    """Return what plain Python leaves in a copy of a folder. The rows that were there before begin with `_OLD`."""
    with tempfile.TemporaryDirectory() as name, contextlib.chdir(name):
        shutil.copytree(folder, name, dirs_exist_ok=True)
        for path, rows in rows_in(folder).items():
            Path(path).write_text("".join(f"{_OLD}{row}\n" for row in rows.elements()))
        exec(SETUP + cell, {})
        return rows_in(Path(name))


def difference(found, plain):
    if found.keys() != plain.keys():
        return f"the files are {sorted(found)} instead of {sorted(plain)}"
    for path, rows in plain.items():
        for row in {*found[path], *(each.removeprefix(_OLD) for each in rows)}:
            old, new = rows[_OLD + row], rows[row]
            if not max(old, new) <= found[path][row] <= old + new:
                return f"{path} has {row!r} {found[path][row]} times. Plain Python keeps {old} and adds {new}"
    return ""


def run(shell, cell):
    with capture_output() as shown:
        result = shell.run_cell(cell, store_history=True)
    return result.error_before_exec or result.error_in_exec, shown.stdout + shown.stderr


def fault_of(shell, seed, magic):
    """Return how the cells of a seed differ from plain Python. Empty: they do not."""
    executions = executions_of(seed)
    run(shell, SETUP)
    with tempfile.TemporaryDirectory() as name, contextlib.chdir(name):
        Path("d").mkdir()
        for number, (cell, emptied) in enumerate(executions, 1):
            for path in emptied:
                Path(path).write_text("")
            plain = plain_rows(cell, Path(name))
            error, said = run(shell, f"{MAGICS[magic]}\n{cell}")
            if fault := repr(error) if error else difference(rows_in(Path(name)), plain):
                cells = "\n---\n".join(f"{cell}  # after emptying {emptied}" for cell, emptied in executions[:number])
                return f"seed {seed}, {magic}, execution {number}: {fault}\n{cells}\n{said[-600:]}"
    return ""


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=300)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--processes", action="store_true")
    options = parser.parse_args()
    shell = InteractiveShell.instance()
    run(shell, f"%load_ext mpreg_lab\n%mpreg config view none\n%mpreg start 2 {'--processes' * options.processes}")
    faults = 0
    for magic in MAGICS:
        for seed in range(options.first, options.first + options.seeds):
            if fault := fault_of(shell, seed, magic):
                faults += 1
                print(fault, end="\n\n", flush=True)
    print(f"{faults} of {2 * options.seeds} differ")
    sys.exit(bool(faults))
