"""Deprecated aliases of the classes in `mpreg_lab.view.cluster_status`."""

from mpreg_lab.support.deprecation import moved

__all__ = ["Belief", "ClusterStatus", "FunctionStatus", "Life", "LinkFault", "NodeState", "NodeStatus"]  # noqa: F822

__getattr__ = moved(__all__, old=__name__, new="mpreg_lab.view.cluster_status")
