"""Call a user's function on a worker thread: watch it, measure it and interrupt it.

Begin with `invoke.py`, and with `watch.py` and `watches.py` for what is observed around a call.

It may use `settings` and `set_ups`, but knows no run and no scheduler.
"""
