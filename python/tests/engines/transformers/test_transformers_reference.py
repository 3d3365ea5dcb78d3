"""The oracle of the repair methods against transformers itself, and the generated questions."""

import pytest
import torch
from repair_reference import METHODS, next_token
from terrace.evaluation import rag_questions as questions
from transformers import LlamaConfig, LlamaForCausalLM

TOKENS = torch.randint(100, (130,), generator=torch.Generator().manual_seed(1)).tolist()
RANGES = [(5, 25), (27, 64), (64, 84), (85, 120)]


@pytest.fixture(scope="module")
def model():
    torch.manual_seed(1)
    config = LlamaConfig(
        vocab_size=100, hidden_size=64, intermediate_size=64, num_hidden_layers=3,
        num_attention_heads=4, num_key_value_heads=2, initializer_range=0.2,
    )  # fmt: skip
    return LlamaForCausalLM(config).eval().requires_grad_(False)


def prefill(model, tokens, **arguments):
    return model(torch.tensor([tokens]), **arguments).logits[0, -1].log_softmax(-1)


def test_a_full_prefill_and_a_full_repair_equal_transformers(model):
    want = prefill(model, TOKENS)
    for ranges, method in ((RANGES, "full"), ([(5, 60), (62, 90), (90, 120)], "mpic")):
        got, _ = next_token(model, TOKENS, ranges, method)
        torch.testing.assert_close(got, want, atol=1e-4, rtol=0)
    assert (next_token(model, TOKENS, RANGES, "none")[0] - want).abs().max() > 0.1


def test_documents_computed_alone_equal_a_block_mask(model):
    sees = torch.ones(len(TOKENS), len(TOKENS), dtype=torch.bool).tril()
    for begin, end in RANGES:
        sees[begin:end, :begin] = False
    want = prefill(model, TOKENS, attention_mask=sees[None, None])
    got, _ = next_token(model, TOKENS, RANGES, "kvlink")
    torch.testing.assert_close(got, want, atol=1e-4, rtol=0)


def test_the_repaired_positions(model):
    repaired = {method: next_token(model, TOKENS, RANGES, method)[1] for method in METHODS}
    assert repaired["none"] == repaired["kvlink"] == []
    assert repaired["epic"] == [*range(27, 43), *range(64, 80), *range(85, 101)]
    assert repaired["mepic"] == [*range(27, 32), *range(64, 84), *range(85, 96)]
    for method, count in (("query", 31), ("cacheblend", 17)):
        assert len(repaired[method]) == count
        assert min(repaired[method]) >= 27
    assert 16 <= len(repaired["cacheclip"]) <= 24
    assert [each for each in repaired["cachecraft"] if each >= 85] == [*range(85, 92)]


def test_passages_change_neither_the_facts_nor_the_questions():
    passages = [questions.filler(seed, 100) for seed in range(5)]
    assert [len(passage.split()) for passage in passages] == [100] * 5
    short, long = questions.world(7), questions.world(7, passages)
    assert short.questions == long.questions != questions.world(8).questions
    for facts, document in zip(short.documents, long.documents, strict=True):
        assert facts.removeprefix("Document: ") in document
        assert len(document.split()) == len(facts.split()) + questions.PASSAGE_WORDS
    for question in long.questions:
        assert question.label in question.candidates
        for candidate in question.candidates:
            assert sum(f"{candidate}." in document for document in long.documents) == 1
