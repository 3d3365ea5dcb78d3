"""Search beside the KV. It needs numpy, of the extra `semantic`. docs/semantic/retrieval.md is the
manual.

- DocumentIndex finds documents by a vector, and starts to load their KV.
- KnowledgeStore holds rows of K and V, and reads only those to which a query attends most.
- ChunkEmbeddings keeps one vector for every few tokens of a document, and expands chosen ones.
"""

from terrace.retrieval.chunk_embeddings import ChunkEmbeddings, EmbeddedDocument
from terrace.retrieval.document_index import DocumentIndex, FoundDocument, Retrieval
from terrace.retrieval.knowledge import KnowledgeStore, KnowledgeTable, Rows
from terrace.retrieval.stored_documents import StoredDocuments

__all__ = [
    "ChunkEmbeddings",
    "DocumentIndex",
    "EmbeddedDocument",
    "FoundDocument",
    "KnowledgeStore",
    "KnowledgeTable",
    "Retrieval",
    "Rows",
    "StoredDocuments",
]
