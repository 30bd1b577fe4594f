"""The settings of Jupyter on Binder, which `postBuild` installs.

A session has 2 GB, and the kernel of a tutorial keeps up to 500 MB after its last cell. Jupyter's own culler goes by
time alone: it would either stop the kernel of a slow reader, or come too late for a visitor who runs all cells.
"""

from jupyter_server.services.kernels.kernelmanager import AsyncMappingKernelManager

MOST_KERNELS = 4


class FewKernels(AsyncMappingKernelManager):
    """Makes room for a new kernel by stopping those that have been idle for longest."""

    async def start_kernel(self, **options):
        kernels = {name: self.get_kernel(name) for name in self.list_kernel_ids()}
        idle = [name for name, kernel in kernels.items() if getattr(kernel, "execution_state", "busy") != "busy"]
        idle.sort(key=lambda name: kernels[name].last_activity)
        surplus = 0 if options.get("kernel_id") in kernels else max(0, len(kernels) + 1 - MOST_KERNELS)
        for name in idle[:surplus]:
            if name in self:  # A notebook that was opened at the same time may have stopped it.
                self.log.warning("Stopping the idle kernel %s to make room for a new one", name)
                await self.shutdown_kernel(name)
        return await super().start_kernel(**options)


c = get_config()  # noqa: F821  # Jupyter defines it
c.ServerApp.kernel_manager_class = FewKernels
