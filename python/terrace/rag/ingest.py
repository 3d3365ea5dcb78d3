"""`python -m terrace ingest`: lets vLLM servers compute and store the documents of a folder.

It keeps no state of its own. The server asks the nodes for each document, so a second run computes
only what they lack.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import pathlib
import random
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from terrace.namespace import DURABILITIES
from terrace.rag import SEPARATOR, chat_request, normalized
from terrace.rag.folder import Document, documents_in, files_in
from terrace.rag.server import RequestError, Server, ServerError

EXAMPLES = """examples:
  python -m terrace ingest handbook/ --server http://gpu1:8000 --system "Answer from the documents."
  python -m terrace ingest passages.jsonl --server gpu1:8000 --server gpu2:8000 --durability nvme

Each file is one document. In a .jsonl file each line is one, and in a .json file each element of
its array: a string, or an object with "text". Tables and formats such as PDF are refused.
Requests with the same salt find the documents, in any prompt if the engine has document_reuse.
Run the command again to resume. OPENAI_API_KEY holds the servers' key.

exit codes: 0 all are stored, 1 some are not, 2 wrong usage or no usable server, 130 interrupted"""

_ATTEMPTS = 2  # the second one finds another node, or room in the save ring
_FAILURES_IN_A_ROW_MAX = 20  # then the nodes are down, and computing more would be in vain
_PROGRESS_SECONDS = 0.5
_PROGRESS_SECONDS_IN_LOGS = 10


@dataclass
class Totals:
    documents: int  # in all files
    computed: int = 0
    found: int = 0  # stored already, or equal to an earlier one
    tokens_computed: int = 0
    failures: dict[str, str] = field(default_factory=dict)  # by the document's name

    def __str__(self) -> str:
        done = self.computed + self.found + len(self.failures)
        return (
            f"{done} of {self.documents} documents: {self.computed} computed "
            f"({self.tokens_computed} tokens), {self.found} stored already, "
            f"{len(self.failures)} failed"
        )


class Ingest:
    """Threads of all servers take documents from one line. A server that fails gives its back."""

    def __init__(
        self, documents: Iterable[Document], count: int, request: Callable[[str], dict[str, Any]]
    ) -> None:
        self.totals = Totals(count)
        self.errors: dict[str, str] = {}  # why a server was given up, by its address
        self._request = request
        self._documents = iter(documents)
        self._returned: list[Document] = []
        self._seen: set[bytes] = set()
        self._failures_in_a_row = 0
        self._lock = threading.Lock()

    def run(self, servers: Sequence[Server], jobs: int, progress: Callable[[], None]) -> None:
        while servers:
            threads = [
                threading.Thread(target=self._work, args=(server,), daemon=True)
                for server in list(servers) * jobs
            ]
            for thread in threads:
                thread.start()
            for thread in threads:
                while thread.is_alive():
                    thread.join(_PROGRESS_SECONDS)
                    progress()
            servers = [each for each in servers if each.url not in self.errors and self._returned]

    def _next(self) -> Document | None:
        with self._lock:
            if self._returned:
                return self._returned.pop()
            for document in self._documents:
                digest = hashlib.sha256(ascii(normalized(document.text)).encode()).digest()
                if document.error:
                    self.totals.failures[document.name] = document.error
                elif digest in self._seen:
                    self.totals.found += 1
                else:
                    self._seen.add(digest)
                    return document
            return None

    def _work(self, server: Server) -> None:
        while server.url not in self.errors and (document := self._next()) is not None:
            try:
                self._count(server, document, *self._store(server, document))
            except RequestError as error:
                with self._lock:
                    self.totals.failures[document.name] = str(error)
            except ServerError as error:
                with self._lock:
                    self.errors[server.url] = str(error)
                    self._returned.append(document)

    def _store(self, server: Server, document: Document) -> tuple[int, str]:
        """Returns the tokens computed, and why the document is not stored."""
        tokens, error = 0, ""
        for _ in range(_ATTEMPTS):
            response = server.chat(self._request(document.text), max_tokens=1)
            reuse = (response.get("kv_transfer_params") or {}).get("reuse")
            if reuse is None:
                raise ServerError(
                    f"{server.url} runs without TerraceConnector, or its log says why that "
                    "caches nothing"
                )
            tokens += reuse["tokens_computed"]
            if not (error := reuse["error"]):
                break
        return tokens, error

    def _count(self, server: Server, document: Document, tokens: int, error: str) -> None:
        with self._lock:
            self._failures_in_a_row = self._failures_in_a_row + 1 if error else 0
            if self._failures_in_a_row >= _FAILURES_IN_A_ROW_MAX:
                self.errors[server.url] = f"{server.url} stores no documents: {error}"
            if error:
                self.totals.failures[document.name] = error
            else:
                self.totals.computed += tokens > 0
                self.totals.found += tokens == 0
                self.totals.tokens_computed += tokens


def _progress(ingest: Ingest) -> Callable[[], None]:
    terminal, shown = sys.stderr.isatty(), time.monotonic()

    def show() -> None:
        nonlocal shown
        if terminal:
            print(f"{ingest.totals}\r", end="", file=sys.stderr, flush=True)
        elif time.monotonic() - shown >= _PROGRESS_SECONDS_IN_LOGS:
            shown = time.monotonic()
            print(ingest.totals, file=sys.stderr, flush=True)

    return show


def _prepare(options: argparse.Namespace) -> tuple[Ingest, list[Server]]:
    """Raises ValueError, OSError or ServerError."""
    system = options.system
    if options.system_file is not None:
        parts = list(documents_in(options.system_file, verbatim=True))
        if len(parts) != 1 or parts[0].error:
            why = parts[0].error if parts else ""
            raise ValueError(f"{options.system_file}: {why or 'it must hold one text'}")
        system = parts[0].text
    params = {"ingest": options.durability, "shared_prefix": 0 if options.alone else None}
    params["cache_salt"] = options.cache_salt

    def request(text: str) -> dict[str, Any]:
        return chat_request(system, [text], "", separator=options.separator, **params)

    request("a check of the options")
    if not 1 <= options.jobs <= 256:
        raise ValueError(f"--jobs is {options.jobs}; it must be 1 to 256")
    files = files_in(options.path.expanduser(), options.pattern or ["*"])
    # Two commands that run at once then seldom compute the same file.
    random.shuffle(files)

    def documents() -> Iterator[Document]:
        for file in files:
            yield from documents_in(file, verbatim=options.verbatim)

    if not (count := sum(1 for _ in documents())):
        raise ValueError(f"{options.path} has no documents")
    urls = [url for given in options.server for url in given.split(",") if url.strip()]
    return Ingest(documents(), count, request), [Server(url, options.model) for url in urls]


def run(options: argparse.Namespace) -> int:
    try:
        ingest, servers = _prepare(options)
    except (ValueError, OSError, ServerError) as error:
        print(f"terrace ingest: {error}", file=sys.stderr)
        return 2
    try:
        ingest.run(servers, options.jobs, _progress(ingest))
    except KeyboardInterrupt:
        print(f"\n{ingest.totals}; run the command again to resume", file=sys.stderr)
        return 130
    totals = ingest.totals
    for line in (
        *(f"{name}: {why}" for name, why in totals.failures.items()),
        *ingest.errors.values(),
    ):
        print(f"terrace ingest: {line}", file=sys.stderr)
    print(json.dumps(asdict(totals)) if options.json else totals)
    if totals.computed + totals.found == totals.documents:
        return 0
    return 2 if {server.url for server in servers} <= ingest.errors.keys() else 1


def add_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = commands.add_parser(
        "ingest",
        help="compute and store documents, for reuse at any position",
        description="Lets vLLM servers compute the documents that the nodes lack, and store them.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("path", type=pathlib.Path, metavar="DIR", help="a folder, or one file")
    add("--server", action="append", required=True, metavar="URL",
        help="a vLLM server; may be repeated")  # fmt: skip
    add("--model", default="", help="the model's name; default: the server's model")
    system = parser.add_mutually_exclusive_group().add_argument
    system("--system", default="", metavar="TEXT", help="a system prompt to compute them behind")
    system("--system-file", type=pathlib.Path, metavar="FILE", help="a file with that prompt")
    add("--separator", default=SEPARATOR, metavar="TEXT",
        help="the text between documents in a prompt; default: %(default)r")  # fmt: skip
    add("--cache-salt", metavar="TEXT", help="the cache_salt of later requests")
    add("--alone", action="store_true", help="leave out the system prompt, for kvlink")
    add("--durability", choices=DURABILITIES, default="memory",
        help="the documents' durability; default: %(default)s")  # fmt: skip
    add("--pattern", action="append", help='only files like "*.md"; may be repeated')
    add("--verbatim", action="store_true", help="take a .json, .csv or .tsv file as one document")
    add("--jobs", type=int, default=4, help="requests at once on each server (default 4)")
    add("--json", action="store_true", help="print the totals as JSON")
    parser.set_defaults(run=run)
