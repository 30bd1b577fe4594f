"""Runs a server with 256 open files on this machine: `server_process.py PORT real`, or else its replacement."""

import asyncio
import resource
import sys
import threading

starts = {}


async def nap(seconds, number):
    """Return the number, and how often it was asked for."""
    starts[number] = starts.get(number, 0) + 1
    await asyncio.sleep(seconds)
    return [number, starts[number]]


async def serve_real(port):
    from mpreg.core.config import MPREGSettings
    from mpreg.server import MPREGServer

    server = MPREGServer(MPREGSettings(host="127.0.0.1", port=port, monitoring_enabled=False, log_level="ERROR"))
    server.register_command("nap", nap, [])
    await server.server()


def serve_replacement(port):
    from tests.node.mpreg.mpreg_server import MpregCluster

    MpregCluster(ping_interval=20).start({"nap": nap}, port=port)
    threading.Event().wait()


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
    if sys.argv[2:] == ["real"]:
        asyncio.run(serve_real(int(sys.argv[1])))
    else:
        serve_replacement(int(sys.argv[1]))
