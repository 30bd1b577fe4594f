"""What the package needs of the kernel: its shell, the cell that is executing, and its loop during a wait."""
