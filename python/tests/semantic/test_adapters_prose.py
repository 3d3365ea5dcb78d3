"""Answers in prose behind both frameworks. These are short forms of
python/benchmarks/semantic_prose.py."""

import prose_streams as prose
import pytest
import semantic_data as data
from terrace.semantic import same_meaning
from terrace.semantic.entailment import ENTAILMENT

pytestmark = pytest.mark.skipif(not data.FOLDER.is_dir(), reason=data.MISSING)


@pytest.mark.parametrize(
    ("through", "kind"),
    [(prose.through_langchain, "courtesies"), (prose.through_litellm, "look-alike")],
)
def test_same_meaning_gets_most_hits_of_fixed_wording_and_keeps_the_rate(node, through, kind):
    def play(kind, **options):
        stream = prose.stream_of(kind, 1, 30)
        outcomes, counts = prose.play(through, node.endpoint, stream, **options)
        assert counts["agreed"] < counts["compared"]
        return data.score(outcomes)

    fixed, varied = play("fixed"), play(kind, same_answer=same_meaning)
    assert varied.hits >= 0.7 * fixed.hits >= 0.7 * 0.3
    assert max(fixed.wrong, varied.wrong) <= 0.02


@pytest.mark.parametrize("through", [prose.through_langchain, prose.through_litellm])
def test_the_default_serves_no_changed_fact_and_needs_no_inference_model(
    node, through, monkeypatch
):
    calls = []
    monkeypatch.setattr(ENTAILMENT, "get", lambda wait=0: calls.append(wait))
    outcomes, counts = prose.play(through, node.endpoint, prose.stream_of("changed facts", 1, 15))
    assert counts["compared"] > 100
    assert data.WRONG not in outcomes
    assert calls == []
