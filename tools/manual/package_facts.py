"""Prints the commands of the Python package and the options of its adapters, as JSON. It replaces
the package's library, so it works with any build. Usage: package_facts.py FOLDER_OF_THE_PACKAGE"""

import argparse
import importlib
import json
import sys
import textwrap
from collections.abc import Iterator
from unittest import mock

Command = tuple[str, str, list[str]]  # summary, help, flags


def line_of(action: argparse.Action) -> str:
    """argparse's own layout changes with the version of Python."""
    value = action.metavar or (action.dest.upper() if action.nargs != 0 else "")
    if action.choices and not action.metavar:
        value = "|".join(map(str, action.choices))
    term = f"  {','.join(action.option_strings)} {value}".replace("   ", "  ").rstrip()
    meaning = (action.help or "") % vars(action)
    return f"{term:35} {meaning}".rstrip()


def walk(name: str, summary: str, parser: argparse.ArgumentParser) -> Iterator[tuple[str, Command]]:
    inner = [each for each in parser._actions if isinstance(each, argparse._SubParsersAction)]
    own = [each for each in parser._actions if each not in inner and each.help != argparse.SUPPRESS]
    lines = [line_of(each) for each in own if each.dest not in ("help", "version")]
    parts = [
        textwrap.fill(parser.description or "", 100),
        lines and "\n".join(["Arguments:", *lines]),
        parser.epilog,
    ]
    text = "\n\n".join(textwrap.dedent(part).strip() for part in parts if part)
    yield name, (summary, text, [flag for each in own for flag in each.option_strings])
    for commands in inner:
        for choice in commands._choices_actions:
            yield from walk(
                f"{name} {choice.dest}", choice.help or "", commands.choices[choice.dest]
            )


def main() -> None:
    sys.path.insert(0, sys.argv[1])
    sys.modules["terrace._library"] = mock.MagicMock()
    with mock.patch.object(argparse.ArgumentParser, "parse_args", autospec=True) as parse:
        importlib.import_module("terrace.__main__").main([])
    summary = "The commands of the Python package"
    facts = {
        "commands": dict(walk("python -m terrace", summary, parse.call_args.args[0])),
        "adapter_options": importlib.import_module("terrace.engines.core.options").OPTION_NAMES,
    }
    print(json.dumps(facts))


if __name__ == "__main__":
    main()
