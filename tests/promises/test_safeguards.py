"""The safeguards that lie below all entrances. Each promise runs in the cells of `table.py`."""

import io
import logging
import logging.handlers
import random
import sys
import urllib.error
import urllib.request

import numpy as np
import pytest

from tests.cluster.cache.test_outages import failing_service
from tests.promises.entrances import ENTRANCES, MAGICS
from tests.promises.on_nodes import value
from tests.promises.table import IN_PROCESSES, NO_OPTIONS, promise

ITEMS = range(6)
FUNCTIONS = tuple(name for name in ENTRANCES if name not in MAGICS)


# --- Is a global generator seeded, and who has drawn from it? ---


# On threads, steps can draw in any order from the one generator, and a message says so.
@promise(
    without=dict.fromkeys(FUNCTIONS, "Only the cell magics follow a global seed."), clusters=IN_PROCESSES, may_stay=True
)
def test_draws_follow_the_seed_that_a_module_has_set(loop):
    module = f"study_{loop.number}"
    (loop.folder / f"{module}.py").write_text("import numpy as np\nnp.random.seed(5)\n")
    expected = np.random.RandomState(5).random(len(ITEMS) + 1).tolist()
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(loop.folder)
        try:
            work = loop.define(f"import numpy as np, {module}\ndef work(item): return np.random.random()")

            assert [*loop(work, ITEMS), np.random.random()] == expected
        finally:
            del sys.modules[module]
            np.random.set_bit_generator(np.random.MT19937())


# On threads, items that run at once share the generator.
@promise(clusters=IN_PROCESSES)
def test_items_that_seed_get_the_numbers_of_python(loop):
    loop.notebook["value"] = value
    work = loop.define("""
        import numpy as np
        def work(item):
            np.random.seed(value(item))
            return np.random.random()
    """)
    try:
        assert loop(work, ITEMS) == [np.random.RandomState(item).random() for item in ITEMS]
    finally:
        np.random.set_bit_generator(np.random.MT19937())


# On threads, the generators are those of the program, and keep a seed as in plain Python.
@promise(clusters=IN_PROCESSES, may_stay=True)
def test_the_seed_of_earlier_work_does_not_repeat_the_draws_of_items(loop):
    def seed(_):
        random.seed(3)
        np.random.seed(3)

    work = loop.define("import random, numpy as np\ndef work(item): return f'{random.random()} {np.random.random()}'")
    draws = []
    for _ in range(2):
        loop.earlier_work(seed)
        draws += " ".join(loop(work, ITEMS)).split()

    assert len(set(draws)) == 4 * len(ITEMS)


# --- Which settings of libraries does a call get? ---


@promise(in_shell=True)
def test_a_value_that_a_cell_assigns_to_a_library_holds_for_the_items(loop):
    work = loop.define("from PIL import ImageFile\ndef work(item): return ImageFile.LOAD_TRUNCATED_IMAGES")
    try:
        for setting in (True, False):
            loop.define(f"ImageFile.LOAD_TRUNCATED_IMAGES = {setting}")

            assert loop(work, ITEMS) == [setting] * len(ITEMS)
    finally:
        loop.notebook["ImageFile"].LOAD_TRUNCATED_IMAGES = False


# --- May this result be cached? ---


@promise(without=NO_OPTIONS)
def test_the_result_of_a_failed_request_is_not_cached_and_a_message_says_why(loop):
    with failing_service() as service:
        url = f"{service.url}{loop.number}"

        def work(item):
            try:
                with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
                    return response.status
            except urllib.error.HTTPError as error:
                error.close()
                return 0

        assert loop(work, [1, 2], cache=True) == [0, 0]
        assert "not cached: a request has failed (status 503)" in loop.shown()
        service.status = 200

        assert loop(work, [1, 2], cache=True) == loop(work, [1, 2], cache=True) == [200, 200]
        assert service.requests == 4


# --- Has the call changed a value? ---


@promise(clusters=IN_PROCESSES, may_stay=True)
def test_a_change_of_an_attribute_of_a_global_object_arrives_or_is_named(loop):
    work = loop.define("""
        class Stats_CELL:
            def __init__(self): self.calls = 0
        stats = Stats_CELL()
        def work(item):
            stats.calls += 1
            return stats.calls
    """)

    counts = loop(work, ITEMS)

    is_as_python = counts == [item + 1 for item in ITEMS] and loop.notebook["stats"].calls == len(ITEMS)
    assert is_as_python or "'stats" in loop.shown()


# --- What are the parts of an object? ---

WITH_SLOTS = """
    import dataclasses
    @dataclasses.dataclass(slots=True)
    class Batch_CELL:
        rows: list
    batches = [Batch_CELL([number]) for number in range(6)]
"""


@promise(without=dict.fromkeys(FUNCTIONS, "Results are copies. Only the cell magics put the originals back."))
def test_a_part_of_an_object_with_slots_keeps_its_identity(loop):
    batches = loop.define(WITH_SLOTS, "batches")

    found = loop(lambda item: item.rows, batches)

    assert [rows is batch.rows for rows, batch in zip(found, batches, strict=True)] == [True] * len(batches)


@promise(may_stay=True)
def test_a_change_of_a_part_of_an_object_with_slots_arrives_or_is_named(loop):
    batches = loop.define(WITH_SLOTS, "batches")

    loop(loop.define("def work(item): batches[0].rows.append(1)"), ITEMS)

    assert len(batches[0].rows) == 1 + len(ITEMS) or "'batches" in loop.shown()


# --- Where do log records go? ---


@promise()
def test_each_log_record_reaches_each_handler_once(loop):
    name = f"job_{loop.number}"
    stream = io.StringIO()
    logger = logging.getLogger(name)
    logger.handlers = [logging.StreamHandler(stream), logging.handlers.RotatingFileHandler(loop.folder / "log")]

    def work(item):
        logging.getLogger(name).warning("%s", value(item))
        return 0

    try:
        loop(work, ITEMS)
    finally:
        while logger.handlers:
            logger.handlers.pop().close()

    for text in (stream.getvalue(), (loop.folder / "log").read_text()):
        assert sorted(map(int, text.split())) == list(ITEMS)
