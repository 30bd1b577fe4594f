"""A large column of texts is read where it is, and has the digest of its joined copy, which cache keys contain."""

import pandas as pd
import pyarrow as pa
import pytest

from mpreg_lab.values.adapters import pyarrow as adapter
from mpreg_lab.values.comparing.fingerprint import fingerprint, only_references


def texts(count, first=0, *, gaps=0):
    return [None if gaps and n % gaps == 3 else "é" * (n % 5) + str(n) * (n % 3) for n in range(first, first + count)]


def columns(kind):
    whole, with_gaps = pa.array(texts(1003), kind), pa.array(texts(1001, 5, gaps=7), kind)
    empty_texts = pa.array([""] * 9, kind)
    yield from (whole, with_gaps, whole[:501], whole[13:], with_gaps[3:700], with_gaps[:3], empty_texts, whole[:0])
    yield pa.array([None] * 9, kind)
    yield pa.chunked_array([whole[5:77], with_gaps[9:], whole[:0], empty_texts, whole])
    yield pa.chunked_array([whole[500:], whole[:500]])
    yield pa.chunked_array([], kind)
    yield pa.table({"text": whole, "number": range(1003)})
    yield pd.DataFrame({"text": pd.arrays.ArrowExtensionArray(pa.chunked_array([with_gaps, whole]))})


@pytest.mark.parametrize("kind", [pa.string(), pa.large_string(), pa.binary(), pa.large_binary()], ids=str)
def test_the_digest_is_that_of_the_joined_copy(monkeypatch, kind):
    def readings():
        found = [read(each) for each in columns(kind) for read in (fingerprint, only_references)]
        return [(each.digest, each.unknown, each.size_bytes) for each in found]

    of_copies = readings()
    monkeypatch.setattr(adapter, "_LARGE_BYTES", 0)
    monkeypatch.setattr(adapter, "_LEAST_ROWS", 1)
    monkeypatch.setattr(adapter, "_ROWS_AT_ONCE", 100)

    assert readings() == of_copies


@pytest.mark.parametrize(("rows", "chunks", "is_copied"), [(2000, 50, False), (1999, 50, True), (2000, 30, True)])
def test_only_small_columns_and_short_chunks_are_copied(monkeypatch, rows, chunks, is_copied):
    column = pa.chunked_array([pa.array(texts(rows, gaps=7), pa.large_string()) for _ in range(chunks)])
    joined, concat_arrays = [], pa.concat_arrays
    monkeypatch.setattr(pa, "concat_arrays", lambda arrays: joined.append(arrays[0].type) or concat_arrays(arrays))

    assert not fingerprint(column).unknown
    assert (pa.large_string() in joined) == is_copied
