"""The options of the transports and of the GPU reach the library from Python and the adapters."""

from typing import Any

import pytest
import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.options import read_options
from terrace.local_node import LocalNode


@pytest.mark.parametrize("given", [{"rdma_service_level": 16}, "rdma_service_level=16"])
def test_the_library_checks_an_adapters_transport_options(given: Any) -> None:
    with pytest.raises(terrace.Error, match=r'rdma_service_level="16": want .* from 0 to 15'):
        EngineClient(read_options({"transport_options": given}))


def test_they_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TERRACE_TRANSPORT_OPTIONS", "tcp_zero_cpy=false")
    with pytest.raises(terrace.Error, match="did you mean tcp_zero_copy"):
        terrace.Client()


@pytest.mark.parametrize("path", ["tcp", "shm"])
def test_a_nodes_option_reaches_its_transport(path: str) -> None:
    options = {"tcp_zero_copy": False, "shm_turn_bytes_max": "2MiB"}
    with LocalNode(f"--{path}-peers-max", "1", "--dram-bytes", "64MiB") as node:
        arguments: dict[str, Any] = {"data_path": path, "wait_for_node": True, "open_timeout": 1}
        first = terrace.Client(node.endpoint, transport_options=options, **arguments)
        with first, pytest.raises(terrace.Error):
            terrace.Client(node.endpoint, **arguments)


@pytest.mark.parametrize(
    "wrong", [{"copy_processors": 0}, {"gpu_direct": "no"}, {"transport_options": 3}]
)
def test_an_adapter_names_a_wrong_option(wrong: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"{next(iter(wrong))} is"):
        read_options(wrong)


def test_the_options_of_the_gpu_reach_the_client() -> None:
    given = {"copy_processors": 8, "gpu_direct": False}
    assert read_options(given).client == given
    with pytest.raises(ValueError, match="1 to 1024"):
        terrace.Client(copy_processors=1025)
