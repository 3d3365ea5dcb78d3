"""Only a wrong option or a refused token stops generation. The oracle is the model alone."""

import pytest
import terrace
import torch
from importance_rig import CONTEXT, NO_NODE, PATIENT, QUESTION, assert_close, tiny
from refusing_nodes import names_limit_and_cure, node_with_room, node_with_token
from terrace.engines.transformers import Concatenation, DocumentModel, KvStore, model_client
from terrace.semantic import StoredKv

PROMPT = torch.tensor([CONTEXT[:140]])


@pytest.fixture(autouse=True)
def small_ring(monkeypatch):
    monkeypatch.setattr(model_client, "_SAVE_RING_BYTES", 8 << 20)


def check_prefixes(model, endpoint, methods=()):
    """Returns the tokens that the exact cache, and then each method, loads for a second request."""
    want, loaded = model.generate(PROMPT, max_new_tokens=2), []
    with KvStore(model, endpoints=endpoint, **PATIENT) as store:
        for method in ((), *((name, 1.0) for name in methods)):
            store.cache(PROMPT, *method)
            store.flush()
            cache = store.cache(PROMPT, *method)
            got = model.generate(PROMPT, past_key_values=cache, max_new_tokens=2)
            assert torch.equal(got, want)
            loaded.append(cache.loaded_tokens)
        assert store.resume(StoredKv(*store.save_turn(want)), QUESTION) is None
    return loaded


def check_documents(endpoint, form):
    model = tiny()
    with DocumentModel(model, endpoints=endpoint, form=form, **PATIENT) as rag:
        got = rag.prefill([], [CONTEXT], QUESTION, Concatenation()).logits
        assert_close(got, model(torch.tensor([CONTEXT + QUESTION])).logits[0, -1])
        if form == "small":
            with pytest.raises(terrace.Error):
                rag.calibrate([CONTEXT])


@pytest.mark.parametrize(("room", "loaded"), enumerate([[0, 0], [128, 0], [128, 0], [128, 139]]))
def test_a_full_table_of_namespaces_costs_only_what_has_none(room, loaded, caplog):
    with node_with_room(room) as node:
        assert check_prefixes(tiny(), node.endpoint, ["streaming-llm"]) == loaded
    assert all(names_limit_and_cure([line], "goes on without") for line in caplog.messages)
    assert len(caplog.messages) == loaded.count(0) + 1


def test_chunks_without_a_namespace_for_their_states_are_misses():
    model = tiny("lfm2", layer_types=["conv", "full_attention", "conv"], pad_token_id=None)
    with node_with_room(1) as node:
        assert check_prefixes(model, node.endpoint) == [0]


@pytest.mark.parametrize(("form", "room"), [("plain", 0), ("small", 0), ("small", 1)])
def test_documents_without_a_namespace_are_computed(form, room, caplog):
    with node_with_room(room) as node:
        check_documents(node.endpoint, form)
    assert names_limit_and_cure(caplog.messages, "without stored documents")


def test_a_client_that_does_not_open_costs_only_the_hits(monkeypatch, caplog):
    def fail(*_, **__):
        raise terrace.Error(terrace.Status.RESOURCE_EXHAUSTED, "no memory for the save ring")

    monkeypatch.setattr(model_client, "EngineClient", fail)
    assert check_prefixes(tiny(), NO_NODE, ["streaming-llm", "impress"]) == [0, 0, 0]
    for form in ("plain", "small"):
        check_documents(NO_NODE, form)
    assert caplog.text.count("no memory for the save ring") == 3


def test_a_refused_token_stops_the_start(tmp_path):
    with node_with_token(tmp_path) as node:
        for kind in (KvStore, DocumentModel):
            with pytest.raises(terrace.Error, match="token"):
                kind(tiny(), endpoints=node.endpoint, token="wrong")
