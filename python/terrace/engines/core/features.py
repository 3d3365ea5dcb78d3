"""Which features of an adapter an engine gets, and why it lacks the others.

An engine's internals change with every release. So each adapter lists what each feature needs of
them, and probes that list at the start. A missing name costs the feature, and never the engine.
"""

from __future__ import annotations

import contextlib
import dis
import importlib
import inspect
import logging
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any

from terrace.engines.core.warnings import with_cure
from terrace.errors import Error

CACHE = "the cache"  # the feature that all others need


class Refusal(Exception):
    """Why an engine does not get a feature."""

    @staticmethod
    def text_of(error: Exception) -> str:
        """The reason, also of an error that the adapter does not expect."""
        if isinstance(error, Error):
            return with_cure(str(error))
        return str(error) if isinstance(error, Refusal) else f"its set-up has failed with {error!r}"


class OptionError(ValueError):
    """A wrong option of Terrace. Unlike all other errors, it stops the engine's start."""


@dataclass
class Features:
    """A feature is on until something turns it off. Its first reason stays."""

    off: dict[str, str] = field(default_factory=dict)  # feature -> why
    chosen: set[str] = field(default_factory=set)  # those that are off because an option says so

    def __contains__(self, feature: str) -> bool:
        return CACHE not in self.off and feature not in self.off

    def why_off(self, feature: str) -> str:
        """Empty: it is on."""
        return self.off.get(CACHE) or self.off.get(feature, "")

    def turn_off(self, why: str, *features: str, chosen: bool = False) -> None:
        """Does nothing if `why` is empty."""
        for feature in features:
            if why and feature not in self.off:
                self.off[feature] = why
                if chosen:
                    self.chosen.add(feature)

    @contextlib.contextmanager
    def off_if_it_fails(self, *features: str) -> Iterator[None]:
        """Around a step of the start. Only OptionError passes, and stops the engine."""
        try:
            yield
        except OptionError:
            raise
        except Exception as error:
            self.turn_off(Refusal.text_of(error) or repr(error), *features)

    def merge(self, other: Features) -> None:
        for feature, why in other.off.items():
            self.turn_off(why, feature, chosen=feature in other.chosen)

    def probe(self, engine: str, needs: Mapping[str, str], **roots: Any) -> None:
        """Turns off each feature for which the engine lacks a name. `needs` has the names of each
        feature, separated by blanks:

        - `root.a.b`: an attribute of one of `roots`. A root that is not given belongs to another
          process. A class stands for its instances. An attribute that is None ends the path.
        - `package.module:a.b`: an attribute of a module.
        - `x|y`: either will do."""
        for feature, names in needs.items():
            for name in () if feature in self.off else names.split():
                if not any(_resolves(each, roots) for each in name.split("|")):
                    self.turn_off(f"this release of {engine} has no {name.split('|')[0]}", feature)

    def log(self, logger: logging.Logger, features: tuple[str, ...]) -> None:
        """One line, with `features` and all others that are off. It is a warning unless options
        have chosen all that is off."""
        if CACHE not in self:
            logger.error("Terrace caches nothing: %s", self.off[CACHE])
            return
        by_reason: dict[str, list[str]] = {}
        for feature in dict.fromkeys((*features, *self.off)):
            by_reason.setdefault(self.why_off(feature), []).append(feature)
        on = ", ".join([CACHE, *by_reason.pop("", [])])
        off = "".join(f" Off: {', '.join(some)}: {why}." for why, some in by_reason.items())
        level = logging.INFO if self.off.keys() <= self.chosen else logging.WARNING
        logger.log(level, "Terrace features. On: %s.%s", on, off)


def behind(prefix: str, names: str) -> str:
    """For the needs of Features.probe(): each of the names behind the prefix."""
    each = ("|".join(prefix + one for one in name.split("|")) for name in names.split())
    return f" {' '.join(each)} "


def _resolves(path: str, roots: Mapping[str, Any]) -> bool:
    module, _, attributes = path.rpartition(":")
    names = attributes.split(".")
    try:
        owner = importlib.import_module(module) if module else roots.get(names.pop(0))
        for name in names[:-1]:
            owner = None if owner is None else getattr(owner, name)
        return owner is None or _has(owner, names[-1])
    except Exception:  # an import or a property of the engine can raise anything
        return False


def _has(owner: Any, name: str) -> bool:
    if hasattr(owner, name):
        return True
    if not inspect.isclass(owner):
        return False
    if any(name in inspect.get_annotations(kind) for kind in owner.__mro__):
        return True
    return any(_assigns(method, name) for method in _constructing_methods(owner))


def _constructing_methods(owner: type) -> Iterator[FunctionType]:
    """The constructors of the class and its bases, and all their methods that these may call."""
    names = ["__init__"]
    for name in names:
        for kind in owner.__mro__:
            if inspect.isfunction(method := vars(kind).get(name)):
                yield method
                names += [each for each in method.__code__.co_names if each not in names]


def _assigns(method: FunctionType, name: str) -> bool:
    if name not in method.__code__.co_names:  # much quicker than reading the instructions
        return False
    instructions = dis.get_instructions(method)
    return any((each.opname, each.argval) == ("STORE_ATTR", name) for each in instructions)
