"""Reads a server's metrics in the text format of Prometheus.

A selector chooses series as in PromQL: `name`, or `name{label="value",other="value"}`. A series
matches if it has exactly this name, and at least these labels.
"""

import dataclasses
import re

from support.ports import LOOPBACK
from support.web import DIRECT

ANSWER_SECONDS = 60

_LABEL = r'(\w+)="((?:[^"\\]|\\.)*)"'
_SELECTOR = re.compile(rf"(?P<name>[\w:]+)(?:\{{(?P<labels>(?:{_LABEL},?)*)\}})?")
_ESCAPE = re.compile(r"\\(.)")


@dataclasses.dataclass(frozen=True)
class Series:
    """One line of a page."""

    name: str
    labels: dict[str, str]
    value: float


class Page:
    """The metrics of a server at one moment. A malformed selector or line raises ValueError."""

    def __init__(self, text: str) -> None:
        self.text = text

    def all_series(self) -> list[Series]:
        """Returns every series, in the order of the page."""
        return self._series_with_prefix("")

    def series(self, selector: str) -> list[Series]:
        """Returns the series that match, in the order of the page."""
        name, labels, rest = _split(selector)
        if rest:
            raise ValueError(f"not a selector: {selector!r}")
        return [
            each
            for each in self._series_with_prefix(name)
            if each.name == name and labels.items() <= each.labels.items()
        ]

    def value(self, selector: str) -> float:
        """Returns the value of the only matching series. Raises LookupError for none or several."""
        found = self.series(selector)
        if len(found) != 1:
            raise LookupError(f"{selector} matches {len(found)} series instead of one: {found}")
        return found[0].value

    def total(self, selector: str) -> float:
        """Returns the sum of the matching series, which is 0 if there is none."""
        return sum(each.value for each in self.series(selector))

    def _series_with_prefix(self, prefix: str) -> list[Series]:
        """Parses only the lines that begin with `prefix`, because tests poll large pages."""
        found = []
        for line in self.text.split("\n"):
            if line and line.startswith(prefix) and not line.startswith("#"):
                name, labels, value = _split(line)
                found.append(Series(name, labels, float(value)))
        return found


def scrape(port: int, host: str = LOOPBACK, seconds: float = ANSWER_SECONDS) -> Page:
    """Returns the page /metrics of a server. An IPv6 `host` needs its brackets.

    Raises OSError if the server refuses, or is silent for `seconds`.
    """
    with DIRECT.open(f"http://{host}:{port}/metrics", timeout=seconds) as answer:
        return Page(answer.read().decode())


def _split(text: str) -> tuple[str, dict[str, str], str]:
    """Returns the name and the labels with which `text` begins, and the text after them."""
    found = _SELECTOR.match(text)
    if found is None:
        raise ValueError(f"no name of a metric: {text!r}")
    pairs = re.findall(_LABEL, found["labels"] or "")
    labels = {label: _unescape(value) for label, value in pairs}
    return found["name"], labels, text[found.end() :]


def _unescape(value: str) -> str:
    return _ESCAPE.sub(lambda escape: "\n" if escape[1] == "n" else escape[1], value)
