"""The sockets of a kernel and of a cluster are not taken for those of a driver."""

import pytest

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    "cluster", ["LocalCluster(2, processes=True)", "LocalCluster(2)"], ids=["processes", "in the kernel"]
)
def test_native_code_without_a_connection_gets_no_mark(notebook, cluster):
    notebook.run(f"""
        import ctypes
        for each in mpreg_lab.running_clusters():
            each.stop()
        cluster = mpreg_lab.{cluster}
        def native(n):
            return ctypes.c_int(n).value
    """)

    shown = notebook.run("%%mpreg_workflow --cache --plain\nvalues = [native(n) for n in range(4)]")

    assert "4 steps" in shown
    assert "not tracked" not in shown
