"""terrace.retrieval with KV that a real engine has stored."""

import zlib

import manual_examples
import numpy as np
import pytest
import terrace
import torch
from retrieval_rig import tiers_of
from support.waiting import until
from terrace.engines.transformers import DocumentModel
from terrace.local_node import LocalNode
from terrace.retrieval import ChunkEmbeddings, DocumentIndex
from test_transformers_documents import DOCUMENTS, PATIENT, QUESTION, tiny

IDS = [terrace.DocumentId.root([]).then(tokens) for tokens in DOCUMENTS]
PAGE = "docs/semantic/retrieval.md"


def load(rag, numbers):
    """Returns the logits, and the tiers from which the bytes came."""
    results, take = [], rag.store.client.result
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            rag.store.client, "result", lambda op: results.append(take(op)) or results[-1]
        )
        prefill = rag.prefill([], [DOCUMENTS[i] for i in numbers], QUESTION)
    assert prefill.computed_tokens == len(QUESTION)
    return prefill.logits, {tier for r in results for tier, size in r.tier_bytes.items() if size}


def test_after_a_search_the_engine_loads_from_dram(tmp_path):
    model, sizes = tiny(), ("--dram-bytes", "32MiB", "--nvme-bytes", "80MiB")
    with LocalNode("--data-directory", str(tmp_path), *sizes) as node:
        with DocumentModel(model, endpoints=node.endpoint, **PATIENT) as rag:
            rag.prefill([], DOCUMENTS, QUESTION)
            rag.flush()
            expected, _ = load(rag, [1, 4])
            documents = rag.store.namespace
            DocumentIndex(rag.store.client.index(), documents, "all").add(IDS, np.eye(5))
            keys = b"".join(map(documents.keys, IDS))
            until(
                lambda: all("nvme" in i.tiers for i in documents.lookup(keys).wait().infos), "NVMe"
            )
        node.stop()
        node.start()
        with DocumentModel(model, endpoints=node.endpoint, **PATIENT) as rag:
            assert set(tiers_of(rag.store.namespace, keys)) == {"nvme"}
            index = DocumentIndex(rag.store.client.index(), rag.store.namespace, "all")
            found = index.search([0, 2, 0, 0, 1], 2, deadline=30)
            assert [(each.id, each.stored) for each in found.documents] == [
                (IDS[i], True) for i in (1, 4)
            ]
            assert all(prefetch.wait().ok for prefetch in found.prefetches)
            logits, tiers = load(rag, [1, 4])
            assert tiers == {"dram"}
            assert torch.equal(logits, expected)
            assert "nvme" in load(rag, [0, 2])[1]


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_expanded_kv_is_that_of_the_model(node, dtype):
    """The oracle is the output of the model's projections of K and V."""
    model, tokens, outputs = tiny().to(dtype), DOCUMENTS[1], []
    with DocumentModel(model, endpoints=node.endpoint, **PATIENT) as rag:
        rag.prefill([], [tokens], QUESTION)
        rag.flush()
        store = ChunkEmbeddings(rag.store.namespace, "mean", 64)
        table = model.get_input_embeddings().weight.float()
        store.put(IDS[1], lambda chunks: [table[chunk].mean(0).numpy() for chunk in chunks])
        document = store.get(IDS[1])
        assert document.expand([2, 0]) == [*tokens[32:], *tokens[:16]]
        kv = torch.from_numpy(document.expand_kv([2, 0])).view(dtype)
    for layer in model.model.layers:
        for projection in (layer.self_attn.k_proj, layer.self_attn.v_proj):
            projection.register_forward_hook(lambda _, __, output: outputs.append(output))
    model(torch.tensor([tokens]))
    expected = torch.stack(outputs).view(3, 2, 45, 2, 16)[:, :, [*range(32, 45), *range(16)]]
    torch.testing.assert_close(kv, expected, atol=1e-4 if dtype is torch.float32 else 0.25, rtol=0)


def bag_of_words(texts):
    """The environment of the engines has no ONNX runtime."""
    words = [[zlib.crc32(word.encode()) % 384 for word in text.split()] for text in texts]
    return [np.bincount(each, minlength=384) for each in words]


def test_the_programs_on_documents_in_the_manual(node, capsys):
    names = {"np": np, "terrace": terrace, "embed": bag_of_words, "PATIENT": PATIENT}
    for program in manual_examples.programs(PAGE):
        if "rag.store" in program:
            exec(program.replace('"127.0.0.1:7410"', f'"{node.endpoint}", **PATIENT'), names)
    names["rag"].close()
    search, *answer, expanded = capsys.readouterr().out.splitlines()
    assert (search, expanded) == ("Zenith is based in Oslo. True", "Zenith is based in Oslo.")
    assert "Oslo" in " ".join(answer)
    assert names["kv"][:, :, 0].nbytes == 23_040
