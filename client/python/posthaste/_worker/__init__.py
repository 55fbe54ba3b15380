"""Runs the handlers of a worker, in threads or as coroutines. The Rust worker receives, extends and settles."""
