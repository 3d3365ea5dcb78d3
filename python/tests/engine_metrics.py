"""The metrics of engines that the dashboards and the rules read. The tests of the real engines
check these names and labels, and tests/monitoring imitates them."""

import pathlib
import re

DEPLOY = pathlib.Path(__file__).resolve().parents[2] / "deploy"
TIERS = ("hbm", "dram", "nvme", "shared")
_READERS = (*DEPLOY.glob("grafana/dashboards/*.json"), DEPLOY / "prometheus/terrace.rules.yml")
_LABELS = {
    "vllm": ("engine", "model_name"),
    "sglang": ("cache_type", "dp_rank", "pp_rank", "tp_rank"),
}
_OTHER_LABELS = {"sglang:prompt_tokens_total": ("engine_type", "is_streaming", "model_name")}


def watched(engine):
    """The names of the labels, by the name of each metric."""
    text = "".join(path.read_text() for path in _READERS)
    return {
        name: {
            *_OTHER_LABELS.get(name, _LABELS[engine]),
            *(["tier"] if name == f"{engine}:terrace_tokens_loaded_total" else []),
        }
        for name in sorted(set(re.findall(rf"\b{engine}:\w+", text)))
    }


def check_watched(page, engine):
    """`page`: of support.metrics, from a real engine that has had a request."""
    wanted = watched(engine)
    assert len(wanted) > 10
    found = {each.name: set(each.labels) for each in page.all_series() if each.name in wanted}
    assert found == wanted, {
        name: found.get(name) for name in wanted if found.get(name) != wanted[name]
    }


def loaded_tokens(page, engine):
    """By tier, summed over all ranks, without the tiers that have none."""
    name = f"{engine}:terrace_tokens_loaded_total"
    return {tier: count for tier in TIERS if (count := page.total(f'{name}{{tier="{tier}"}}'))}
