"""`%mpreg rerun` after a `%%mpreg_parallel` cell repeats its iterations, and points to the cell."""


def test_a_failed_and_a_finished_loop_are_repeated_with_a_notice(notebook, tmp_path):
    cell = "%%mpreg_parallel --cache\nfound = [price(x) for x in range(4)]"
    missing = tmp_path / "missing"
    notebook.begin(f"def price(x):\n  if x == 2:\n    os.mkdir({str(missing / 'made')!r})\n  return slow(x)")
    runs = notebook.shell.user_ns["cluster"].runs
    assert isinstance(notebook.run(cell).error, FileNotFoundError)
    missing.mkdir()

    retried = notebook.run("%mpreg rerun --from-failed")

    assert retried.error is None
    assert runs[-1].status == "done"
    assert (missing / "made").is_dir()
    for fact in ("original functions", "leaves out", "cell again"):
        assert fact in retried.printed

    notebook.run("price = slow")
    notebook.run(cell)
    repeated = notebook.run("%mpreg rerun")

    assert repeated.error is None
    assert "original functions" in repeated.printed
    assert "leaves out" not in repeated.printed
