"""Functions as tasks; see docs/guide/tasks.md.

`app` declares and sends them. A worker's rules are in Rust (`client::tasks`), which `supervisor` starts. In each process
of its pool, `child` runs the calls through `execution`, and async ones side by side in `sharing`.
"""
