"""Lets an engine seem to have lost one name, as after a release that renames it. The engine's own
code still has the name: only Terrace's code gets AttributeError."""

import contextlib
import importlib
import inspect
import os
import random
import sys
from unittest import mock

from terrace.engines.core import features


@contextlib.contextmanager
def probed_names():
    """Yields a list of what this process probes meanwhile: module, class or "", and name."""
    probed, has = [], features._has

    def noting(owner, name):
        if inspect.ismodule(owner):
            place = owner.__name__, "", name
        else:
            kind = owner if inspect.isclass(owner) else type(owner)
            place = kind.__module__, kind.__name__, name
        if (found := has(owner, name)) and place not in probed:
            probed.append(place)
        return found

    with mock.patch.object(features, "_has", noting):
        yield probed


def chosen(probed, count):
    """All in tools/check-long, and else a sample."""
    if os.environ.get("TERRACE_LONG_RUN"):
        return probed
    return random.Random(1).sample(probed, count)


def hide(module, class_name, hidden):
    """Until the process ends."""
    holder = importlib.import_module(module)
    holder = getattr(holder, class_name) if class_name else holder
    kind = type(holder) if inspect.ismodule(holder) else holder
    get, has = kind.__getattribute__, features._has

    def get_unless_ours(self, name):
        if name == hidden and sys._getframe(1).f_globals["__name__"].startswith("terrace."):
            raise AttributeError(f"{holder.__name__} has no {name}")
        return get(self, name)

    if inspect.ismodule(holder):
        holder.__class__ = type("Module", (kind,), {"__getattribute__": get_unless_ours})
        return
    # A probe of a class reads its declarations, which the engine still needs.
    features._has = lambda owner, name: (owner, name) != (holder, hidden) and has(owner, name)
    if not any(base.__module__.startswith("terrace.") for base in holder.__subclasses__()):
        holder.__getattribute__ = get_unless_ours
