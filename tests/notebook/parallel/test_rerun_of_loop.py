"""`%mpreg rerun` after a `%%mpreg_parallel` cell points to the cell."""


def test_a_failed_loop_is_refused_and_a_finished_one_is_repeated_with_a_notice(notebook):
    cell = "%%mpreg_parallel --cache\nfound = [price(x) for x in range(4)]"
    notebook.begin("def price(x):\n  return slow(x) / (x - 2)")
    runs = notebook.shell.user_ns["cluster"].runs
    assert isinstance(notebook.run(cell).error, ZeroDivisionError)
    failed = runs[-1].id

    refused = notebook.run("%mpreg rerun --from-failed")

    assert "Run the cell again" in str(refused.error)
    assert runs[-1].id == failed

    notebook.run("price = slow")
    notebook.run(cell)
    repeated = notebook.run("%mpreg rerun")

    assert repeated.error is None
    assert "original functions" in repeated.printed
