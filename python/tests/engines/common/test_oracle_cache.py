"""An oracle is asked again whenever its answer could differ, and only then."""

import oracle_cache
import pytest


def test_another_model_prompt_or_release_asks_again(tmp_path, monkeypatch):
    monkeypatch.setattr(oracle_cache, "CACHE", tmp_path / "cache")
    monkeypatch.delenv("TERRACE_VLLM_PYTHON", raising=False)
    asked = []

    def ask(model, prompt):
        asked.append(prompt)
        assert prompt, "the engine fails"
        return (model / "weights").read_text(), prompt

    def answer(folder, weights, prompt):
        (tmp_path / folder).mkdir(exist_ok=True)
        (tmp_path / folder / "weights").write_text(weights)
        assert oracle_cache.remembered(ask, tmp_path / folder, prompt) == (weights, prompt)
        return len(asked)

    assert [answer("a", "1", [1]), answer("b", "1", [1])] == [1, 1]
    assert [answer("a", "2", [1]), answer("a", "1", [2]), answer("a", "1", [1])] == [2, 3, 3]
    monkeypatch.setattr(oracle_cache, "_surroundings", lambda: b"another vLLM")
    assert answer("a", "1", [1]) == 4
    for _ in range(2):
        with pytest.raises(AssertionError, match="the engine fails"):
            answer("a", "1", [])
    assert len(asked) == 6
