"""A module of the user with state, for the drawn loops."""

import random

LIMITS = {"rate": 1.0}
depth = 0.0


def outflow(x):
    return x * LIMITS["rate"] + depth


def fill(to):
    globals()["depth"] = to


def reseed(number):
    vars(random)["seed"](number)


def reset():
    LIMITS["rate"] = 1.0
    fill(0.0)
    return LIMITS, outflow, fill
