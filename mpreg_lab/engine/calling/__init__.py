"""Call a user's function on a worker thread: guard it, measure it and interrupt it.

It may use `settings` and `set_ups`, but knows no run and no scheduler.
"""
