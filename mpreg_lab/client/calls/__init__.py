"""Submit calls and workflows, and wait for them: futures, open runs and their progress.

It may use `runs`, the session and `stored_runs`, but not `cache` or `loop`.
"""
