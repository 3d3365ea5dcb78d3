"""Finds all documents of one prompt: first under the names that the request gives, then by their
content. The generators yield the operations they wait for, and raise terrace.Error."""

from __future__ import annotations

import bisect
import dataclasses
from collections.abc import Sequence

import terrace
from terrace import DocumentId
from terrace.engines.core.documents.content_index import ContentIndex
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.core.documents.search import DocumentFinder, Source, name_documents
from terrace.engines.core.search.prompt_probe import Asks


class PromptSearch:
    def __init__(
        self, finders: Sequence[DocumentFinder], index: ContentIndex, deadline: float
    ) -> None:
        """`finders`: first that of the engine's KV type. A second one has the documents that an
        earlier release stored in the model's type."""
        self.finders = finders
        self._index = index
        self._deadline = deadline

    def find(
        self, plan: DocumentPlan, tokens: Sequence[int], extra: bytes, tags: terrace.Retention
    ) -> Asks[list[Source]]:
        """The named documents and the found passages, in the order of the prompt. `extra`: as in
        DocumentId.root()."""
        named = name_documents(plan, tokens, extra)
        if named:
            yield from self._find_named(plan, named, tags)
        spans = _unknown_spans(plan, named, len(tokens))
        if plan.ingest or not plan.by_content or not spans:
            return named
        try:
            matches = yield from self._index.find(tokens, spans, extra, self._deadline)
        except terrace.Error:
            if any(source.found is not None for source in named):
                return named  # the other nodes have answered; the rest counts as missing
            raise
        found = [Source(m.begin, m.end, m.document, offset=m.offset) for m in matches]
        for finder in self.finders:
            yield from finder.find_ingested([each for each in found if not each.whole], tags)
        found = [source for source in found if source.found is not None]
        for first in found[:1]:  # it is exact if its ingest had the same tokens before it
            lead = DocumentId.root(tokens[: first.begin], extra)
            first.in_path = lead.then(tokens[first.begin : first.end])
        kept = [source for source in named if not _overlaps(source, found)]
        return sorted(kept + found, key=lambda source: source.begin)

    def prefetch(self, sources: list[Source]) -> Asks[None]:
        for finder in self.finders:
            yield from finder.prefetch(sources)

    def _find_named(
        self, plan: DocumentPlan, sources: list[Source], tags: terrace.Retention
    ) -> Asks[None]:
        yield from self.finders[0].find(plan, sources, tags)
        if plan.ingest or plan.method == "cachecraft":
            return
        for finder in self.finders[1:]:
            numbers = [number for number, source in enumerate(sources) if not source.whole]
            copies = [dataclasses.replace(sources[number]) for number in numbers]
            if copies:
                yield from finder.find(plan, copies, tags)
            for number, copy in zip(numbers, copies, strict=True):
                if copy.whole:
                    sources[number] = copy


def _unknown_spans(plan: DocumentPlan, named: list[Source], prompt_tokens: int) -> list[range]:
    """Where a document may stand that no name has found."""
    if not plan.searches_prompt:
        return [range(source.begin, source.end) for source in named if source.found is None]
    known = [source for source in named if source.found is not None]
    begins = [0, *(source.end for source in known)]
    ends = [*(source.begin for source in known), prompt_tokens - 1]  # the engine computes the last
    return list(filter(None, map(range, begins, ends)))


def _overlaps(source: Source, others: list[Source]) -> bool:
    """`others` are ascending, and do not overlap each other."""
    first = bisect.bisect_right(others, source.begin, key=lambda other: other.end)
    return first < len(others) and others[first].begin < source.end
