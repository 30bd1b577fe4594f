"""Load tests: `load_test`, and what `%%mpreg_load` runs. They use only the client, so they work on any cluster.

    plan ─▶ generator ─▶ statistics ─▶ verdict ─▶ findings, charts ─▶ reports, files ─▶ result
             │ ▲ ▲           ▲
     requests┘ │ └ search    └ account
         marks, machine

`plan` says what to do, and `generator` does it on an event loop of its own. `requests` sends one request, and `search`
chooses the rates of `--rate auto`. `account` adds up where the requests spend their time, `marks` notes faults, and
`machine` the waits for processors. Only these two, `generator` and `requests` use a clock or a cluster. `running` has
the public functions.
"""
