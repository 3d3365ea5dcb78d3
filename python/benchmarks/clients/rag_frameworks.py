#!/usr/bin/env python3
"""Asks a vLLM server through the default RAG chains of LangChain and LlamaIndex, and counts the
tokens that it reuses. Both divide the ingested files with their own splitters. Neither knows of
Terrace. Retrieval is random, because it does not matter here.

pip install -r python/benchmarks/clients/requirements-frameworks.txt
python python/benchmarks/clients/rag_frameworks.py FOLDER --server http://127.0.0.1:8000

The server needs the option document_reuse, and `python -m terrace ingest FOLDER` must have run.

Exit codes: 0 each question has reused most of its context; 1 one has not, or the run failed."""

from __future__ import annotations

import argparse
import json
import pathlib
import random
import sys
import urllib.request
from collections.abc import Callable
from typing import Any

QUESTIONS = ("Where does the river run?", "What protected the farms?", "Which road is old?")
CHUNK_TOKENS = 256
CHARACTERS_OF_A_TOKEN = 4
CHUNKS_IN_A_PROMPT = 4
LOADED_SHARE_MIN = 0.5  # of the prompt's tokens
_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def read(url: str) -> str:
    with _DIRECT.open(url) as page:
        text: str = page.read().decode()
        return text


def counter(server: str, name: str) -> float:
    lines = read(f"{server}/metrics").splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(f"{name}_total"))


def langchain(folder: pathlib.Path, server: str, model: str) -> Callable[[str], object]:
    from langchain_classic.chains import RetrievalQA
    from langchain_core.embeddings import FakeEmbeddings
    from langchain_core.vectorstores import InMemoryVectorStore
    from langchain_openai import ChatOpenAI
    from langchain_text_splitters import RecursiveCharacterTextSplitter

    splitter = RecursiveCharacterTextSplitter(chunk_size=CHARACTERS_OF_A_TOKEN * CHUNK_TOKENS)
    chunks = splitter.create_documents([file.read_text() for file in sorted(folder.iterdir())])
    store = InMemoryVectorStore.from_documents(chunks, FakeEmbeddings(size=8))
    llm = ChatOpenAI(model=model, base_url=f"{server}/v1", api_key="none", max_tokens=4)
    chain: Any = RetrievalQA.from_chain_type(llm, retriever=store.as_retriever())
    return lambda question: chain.invoke(question)["result"]


def llama_index(folder: pathlib.Path, server: str, model: str) -> Callable[[str], object]:
    from llama_index.core import MockEmbedding, Settings, SimpleDirectoryReader, VectorStoreIndex
    from llama_index.llms.openai_like import OpenAILike

    class RandomEmbedding(MockEmbedding):  # type: ignore[misc]
        def _get_vector(self) -> list[float]:
            return [random.gauss(0, 1) for _ in range(self.embed_dim)]

    Settings.chunk_size = CHUNK_TOKENS
    Settings.chunk_overlap = 20
    Settings.embed_model = RandomEmbedding(embed_dim=8)
    Settings.llm = OpenAILike(
        model=model, api_base=f"{server}/v1", api_key="none", is_chat_model=True, max_tokens=4
    )
    index = VectorStoreIndex.from_documents(SimpleDirectoryReader(str(folder)).load_data())
    engine: Any = index.as_query_engine(similarity_top_k=CHUNKS_IN_A_PROMPT)
    return lambda question: engine.query(question).response


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("folder", type=pathlib.Path, help="of text files")
    parser.add_argument("--server", required=True, metavar="URL")
    options = parser.parse_args()
    model = json.loads(read(f"{options.server}/v1/models"))["data"][0]["id"]
    names = "vllm:terrace_document_tokens_loaded", "vllm:prompt_tokens"
    missed = 0
    for framework in (langchain, llama_index):
        answer = framework(options.folder, options.server, model)
        for question in QUESTIONS:
            before = [counter(options.server, name) for name in names]
            answer(question)
            after = [counter(options.server, name) for name in names]
            loaded, prompt = (int(new - old) for new, old in zip(after, before, strict=True))
            print(f"{framework.__name__}: {loaded} of {prompt} tokens were loaded as documents")
            missed += loaded < LOADED_SHARE_MIN * prompt
    return int(missed > 0)


if __name__ == "__main__":
    sys.exit(main())
