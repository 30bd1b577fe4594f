"""Pytest plugin: start kernels on ports that no other process is using, and without displays of progress.

Jupyter chooses five free ports for a kernel, which binds them a second later. If the system assigns one of them to
another process in the meantime, the kernel exits.

JupyterLab imports this module in its configuration.
"""

from __future__ import annotations

import os

from jupyter_client.connect import LocalPortCache

from tests.ports import free_port

__all__ = ["Ports"]

# Outputs that appear when a wait takes long would make tests depend on the load. Kernels inherit this.
os.environ["MPREG_PROGRESS"] = "off"


class Ports(LocalPortCache):
    """Selects ports below the range from which the system assigns free ports."""

    def find_available_port(self, ip: str) -> int:
        """Return one of these ports."""
        return free_port()


# JupyterLab uses the instance of the base class. This call replaces it, because traitlets allows one instance only.
Ports.instance()
