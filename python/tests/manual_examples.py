"""The commands of the manual's pages, for tests that use what a reader would paste."""

import json
import pathlib
import re
import shlex

ROOT = pathlib.Path(__file__).parents[2]


def scripts(page):
    """The shell examples of the page."""
    return re.findall(r"(?ms)^```sh\n(.*?)^```", (ROOT / page).read_text())


def programs(page):
    """The Python examples of the page."""
    return re.findall(r"(?ms)^```python\n(.*?)^```", (ROOT / page).read_text())


def words_of(script):
    return shlex.split(script.replace("\\\n", " "), comments=True)


def configurations(page, flag):
    """The JSON behind this flag, in each shell example of the page that has it."""
    found = []
    for words in map(words_of, scripts(page)):
        found += [json.loads(words[at + 1]) for at, word in enumerate(words) if word == flag]
    return found
