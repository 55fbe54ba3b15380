"""Reads a function's signature without evaluating its annotations, which may name what only a type checker imports."""

import inspect
import sys
from collections.abc import Callable

if sys.version_info >= (3, 14):
    from annotationlib import Format

    def signature_of(function: Callable[..., object], *, follow_wrapped: bool = False) -> inspect.Signature:
        try:
            return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
        except (AttributeError, NameError, TypeError):
            return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)

else:

    def signature_of(function: Callable[..., object], *, follow_wrapped: bool = False) -> inspect.Signature:
        return inspect.signature(function, follow_wrapped=follow_wrapped)
