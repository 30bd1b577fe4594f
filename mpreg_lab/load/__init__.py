"""Load tests: `load_test`, and what `%%mpreg_load` runs. They use only the client, so they work on any cluster.

    plan ─▶ generator ─▶ statistics ─▶ findings, charts ─▶ reports ─▶ result
               │  ▲
       requests┘  └marks

`plan` says what to do, and `generator` does it on an event loop of its own. `requests` sends one request, and `marks`
notes faults. `plan` and all from `statistics` to `reports` are pure. `running` has the public functions.
"""
