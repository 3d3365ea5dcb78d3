"""An engine's configuration as plain values. Every setting counts, unless a list names it.

So an option that a new release adds separates engines that differ in it. That costs hits at worst,
while an option that is missing from the identity gives wrong tokens.
"""

from __future__ import annotations

import dataclasses
import enum
import fnmatch
import hashlib
import json
import re
from collections.abc import Mapping, Sequence, Set
from typing import Any

_DEPTH_MAX = 12  # objects may refer to each other


def ignored_options(given: object) -> tuple[str, ...]:
    """Reads the option ignore_options. Raises ValueError."""
    if not isinstance(given, (list, tuple)) or not all(isinstance(n, str) and n for n in given):
        raise ValueError(
            f"Terrace: ignore_options is {given!r}; it must be a list of names, such as "
            '["model_config.max_model_len"]'
        )
    return tuple(given)


def without(settings: Any, names: Sequence[str], path: str = "") -> Any:
    """`settings`, a result of settings_of(), without what an operator names: the end of a dotted
    name, a shell pattern for it, or an option as on a command line."""
    if not names or not isinstance(settings, dict):
        return settings
    patterns = [f"*.{name.lstrip('-').replace('-', '_')}" for name in names]
    return {
        name: without(value, names, f"{path}.{name}")
        for name, value in settings.items()
        if not any(fnmatch.fnmatchcase(f"{path}.{name}".replace("-", "_"), p) for p in patterns)
    }


def settings_of(config: object, ignored: str) -> Any:
    """`ignored`: shell patterns, separated by blanks, for the names of attributes that do not
    change the KV. They apply at every depth, and to the keys of `config` if it is a dictionary."""
    pattern = re.compile("|".join(map(fnmatch.translate, ignored.split())))
    if isinstance(config, Mapping):
        config = {name: value for name, value in config.items() if not pattern.match(name)}
    return _plain(config, pattern, 0)


def digest_of(values: Any) -> str:
    """Of values that JSON can hold."""
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()


def _plain(value: Any, ignored: re.Pattern[str], depth: int) -> Any:
    if value is None or type(value) in (bool, int, float, str):
        return value
    if isinstance(value, enum.Enum) or depth > _DEPTH_MAX:
        return str(value)
    if hasattr(value, "__qualname__"):  # a class or function, whose text has an address
        return value.__qualname__
    if hasattr(value, "to_diff_dict"):  # a configuration of transformers
        value = _without_origin(value.to_dict())
    elif (attributes := _attributes(value)) is not None:
        value = {name: each for name, each in attributes.items() if not ignored.match(name)}
    if isinstance(value, Mapping):
        return {str(key): _plain(each, ignored, depth + 1) for key, each in value.items()}
    if isinstance(value, (list, tuple, Set)):
        items = [_plain(each, ignored, depth + 1) for each in value]
        return sorted(items, key=repr) if isinstance(value, Set) else items
    return str(value)


def _attributes(value: Any) -> dict[str, Any] | None:
    if dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value)]
    elif hasattr(value, "__struct_fields__"):  # msgspec
        names = list(value.__struct_fields__)
    elif type(value).__repr__ is object.__repr__:  # type: ignore[comparison-overlap]
        names = list(getattr(value, "__dict__", ()))
    else:
        return None
    return {name: getattr(value, name, None) for name in names}


def _without_origin(config: dict[str, Any]) -> dict[str, Any]:
    """Without the folder and the version of the library."""
    return {
        name: _without_origin(value) if isinstance(value, dict) else value
        for name, value in config.items()
        if name not in ("_name_or_path", "_commit_hash", "transformers_version")
    }
