"""Names and keys of document chunks: KV that an engine can load at any position of a prompt.

    documents = client.documents("llama-documents", fingerprint)
    name = terrace.DocumentId.root(system_prompt).then(tokens)
    keys = documents.keys(name)    # look up, load and save them as any chunks

client/documents.h describes what the chunks hold, and how the nodes value them.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from ctypes import byref, c_uint8, c_uint32
from dataclasses import dataclass

from terrace import _abi
from terrace._library import KEY_BYTES, LIBRARY, check, number_of
from terrace.namespace import Namespace, _address

QUALITIES = ("exact", "approximate")


@dataclass(frozen=True)
class DocumentId:
    """A document together with all that preceded it when its KV was computed."""

    digest: bytes
    tokens: int  # of the document alone; 0 for a root
    quality: str  # one of QUALITIES: how its KV relates to that of a full prefill

    @staticmethod
    def root(prefix: Sequence[int], extra: bytes = b"") -> DocumentId:
        """The shared prefix, such as a system prompt. `extra`: anything else that changes the KV or
        must keep users apart, such as a cache salt."""
        packed, made = array("I", prefix), _abi.Document()
        LIBRARY.terrace_document_root(packed.buffer_info()[0], len(packed), extra, len(extra), made)
        return _id_of(made)

    def then(self, tokens: Sequence[int], quality: str = "exact") -> DocumentId:
        """The document `tokens`, computed directly behind this one. It is approximate if this one
        is."""
        packed, made = array("I", tokens), _abi.Document()
        number = number_of("quality", quality, QUALITIES)
        LIBRARY.terrace_document_behind(
            _c_document(self), packed.buffer_info()[0], len(packed), number, made
        )
        return _id_of(made)


def _id_of(document: _abi.Document) -> DocumentId:
    return DocumentId(bytes(document.digest), document.tokens, QUALITIES[document.quality])


def _c_document(document: DocumentId) -> _abi.Document:
    digest = (c_uint8 * KEY_BYTES).from_buffer_copy(document.digest)
    return _abi.Document(digest, document.tokens, QUALITIES.index(document.quality))


def anchors_of(
    index: Namespace, root: DocumentId, tokens: Sequence[int]
) -> tuple[list[int], bytes]:
    """The first positions of the anchors of a text, and their keys in `index`. An anchor is a
    passage of 20 tokens, which a rolling hash chooses. Two texts that share 35 consecutive tokens
    share an anchor. `root` keeps users apart. Does not use the network."""
    packed = array("I", tokens)
    positions = array("I", [0]) * len(packed)
    keys = bytearray(KEY_BYTES * len(packed))
    found = c_uint32()
    text = packed.buffer_info()
    results = positions.buffer_info()[0], _address(keys), byref(found)
    check(index.client._call("document_anchors", index.id, _c_document(root), *text, *results))
    return positions[: found.value].tolist(), bytes(keys[: KEY_BYTES * found.value])


class Documents(Namespace):
    """Made by Client.documents(). A chunk has K before RoPE and V of each layer of `fingerprint`.
    It has one more layer, whose one plane holds 4 bytes for each token: its id, or -1 behind the
    end of the document."""

    def chunks(self, document: DocumentId) -> int:
        return -(-document.tokens // max(1, self.fingerprint.tokens_per_chunk))

    def keys(self, document: DocumentId, shard: int = 0) -> bytes:
        """The keys of all chunks of a document. The last chunk is padded. `shard` is the
        tensor-parallel rank."""
        keys = bytearray(KEY_BYTES * self.chunks(document))
        check(
            self.client._call(
                "document_keys", self.id, _c_document(document), shard, _address(keys)
            )
        )
        return bytes(keys)
