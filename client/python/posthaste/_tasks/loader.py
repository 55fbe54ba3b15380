"""Imports the app that the worker command names."""

import importlib
import logging
import os

from .app import App
from .django_connections import FreshConnections


class AppNotFoundError(Exception):
    pass


def load_app(path: str) -> App:
    """`path` is MODULE:NAME, where NAME is `app` by default."""
    module, _, name = path.partition(":")
    if module.endswith(".py") or not all(part.isidentifier() for part in module.split(".")):
        raise AppNotFoundError(f"`{module}` is not the name of a module; write it like shop.tasks:app")
    if uses_django := os.environ.get("DJANGO_SETTINGS_MODULE"):
        importlib.import_module("django").setup()
    try:
        app = getattr(importlib.import_module(module), name or "app", None)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise
        raise AppNotFoundError(f"there is no module `{module}`; start the worker in your project's folder") from None
    if not isinstance(app, App):
        raise AppNotFoundError(f"`{module}` has no posthaste.App named `{name or 'app'}`; name it after the colon")
    if not app._tasks:
        raise AppNotFoundError(f"`{path}` has no tasks; import the modules that define them in `{module}`")
    if uses_django:
        app._run_hooks.insert(0, FreshConnections())
    # This has no effect if the application has configured logging.
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s [%(process)d] %(message)s")
    return app


def default_name(path: str) -> str:
    """The top-level package of the app, or of the Django project."""
    is_django = path.partition(":")[0] == "posthaste.django"
    return (os.environ["DJANGO_SETTINGS_MODULE"] if is_django else path).partition(":")[0].partition(".")[0]
