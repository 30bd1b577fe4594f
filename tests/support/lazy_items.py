"""Iterators whose items are only right in their turn, each with a function for its items, and harmless look-alikes."""

CODE = """
import itertools, os, tempfile
from pathlib import Path
from sklearn.dummy import DummyRegressor

words = ["ant", "ape", "bat", "bee", "boa", "cat"]
settings, level, sizes = {"rate": 1}, 0, [3, 1, 2]

class Box:
    value = 0
    def advance(self):
        self.value += 1
        return self.value
box = Box()

def groups(): return (group for _, group in itertools.groupby(words, key=lambda word: word[0]))
def named_groups(): return ({"of": group} for group in groups())
def members(group): return list(group)
def members_in(item): return list(item["of"])

def chunks():
    numbers = iter(range(7))
    for first in numbers:
        yield itertools.chain([first], itertools.islice(numbers, 2))

def boxes():
    own = Box()
    for own.value in range(4):
        yield own
def value_of(item): return item.value

def records():
    for number in range(4):
        record = {"n": number}
        yield record
        record.clear()
def number_of(record): return record["n"]

def models():
    model = DummyRegressor(strategy="constant")
    for constant in range(4):
        yield model.set_params(constant=constant)
def fitted(model): return int(model.fit([[0]], [0]).predict([[0]])[0])

def curves():
    for power in range(4):
        yield lambda x: x ** power
def at_two(curve): return curve(2)

def rates():
    for rate in (1, 1, 1, 2, 3):
        settings["rate"] = rate
        yield rate
def with_rate(item): return settings["rate"]

def levels():
    global level
    for number in range(4):
        yield number
        level += 1
def with_level(item): return level

def epochs():
    for _ in range(4):
        yield box.advance()
def with_box(item): return box.value

def inputs():
    for number in range(4):
        Path("input.txt").write_text(str(number))
        yield number
def with_input(item): return Path("input.txt").read_text()

def temporary():
    for number in range(3):
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "a").write_text(str(number))
            yield os.path.join(folder, "a")
def read(path): return Path(path).read_text()

def modes():
    for mode in "abc":
        os.environ["MODE_OF_TEST"] = mode
        yield mode
    del os.environ["MODE_OF_TEST"]
def with_mode(item): return os.environ["MODE_OF_TEST"]

def batches():
    batch = []
    for size in sizes:
        batch.append(size)
        yield batch
        batch = []
def with_sizes(batch): return batch + sizes
def fixed_curves():
    for power in range(3):
        yield lambda x, power=power: x ** power
"""

COPIED = {
    "groups": "members",
    "named_groups": "members_in",
    "boxes": "value_of",
    "records": "number_of",
    "models": "fitted",
    "curves": "at_two",
    "batches": "with_sizes",
    "fixed_curves": "at_two",
}
"""A copy of each item has all that its function needs."""
IN_TURN = {
    "rates": "with_rate",
    "levels": "with_level",
    "epochs": "with_box",
    "inputs": "with_input",
    "temporary": "read",
    "modes": "with_mode",
}
"""The function needs more than its item."""


def defined() -> dict:
    """Return new variables with these functions."""
    names = {"__name__": "__main__"}
    exec(CODE, names)
    return names


def in_plain_python(source: str, function: str) -> list:
    """Return the results of a plain loop."""
    names = defined()
    return [names[function](item) for item in names[source]()]
