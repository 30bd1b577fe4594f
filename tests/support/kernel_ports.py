"""Pytest plugin: start kernels on ports that no other process is using.

Jupyter chooses five free ports for a kernel, which binds them a second later. If the system assigns one of them to
another process in the meantime, the kernel exits.

JupyterLab imports this module in its configuration.
"""

from __future__ import annotations

from typing import Any

from jupyter_client.connect import LocalPortCache

from tests.support.ports import free_port

__all__ = ["Ports"]


class Ports(LocalPortCache):
    """Selects ports below the range from which the system assigns free ports."""

    def find_available_port(self, ip: str) -> int:
        """Return one of these ports."""
        return free_port()


# JupyterLab uses the instance of the base class. This call replaces it, because traitlets allows one instance only.
Ports.instance()


def pytest_runtest_makereport(item: Any, call: Any) -> None:
    """Show what a failed cell has written to standard error. nbval only says that there was something."""
    outputs = getattr(item, "test_outputs", None) or ()
    if text := "".join(output["text"] for output in outputs if output.get("name") == "stderr"):
        item.add_report_section(call.when, "stderr", text)
