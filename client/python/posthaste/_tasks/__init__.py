"""Functions as tasks; see docs/guide/tasks.md.

`app` declares and sends them. In a worker, `supervisor` holds the leases and gives each call to a `process` of its pool,
in which `child` runs it through `execution`.
"""
