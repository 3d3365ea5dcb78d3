"""Samples and checksums of weights, which all adapters use."""

import pytest
import torch
from terrace.engines.core.identity.weights import WeightSamples, checksums


def model_of(*tensors):
    parameters = (torch.nn.Parameter(each, requires_grad=False) for each in tensors)
    return torch.nn.ModuleDict({"experts": torch.nn.ParameterList(parameters)})


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float8_e4m3fn])
@pytest.mark.parametrize("shape", [(), (3,), (512, 512), (16, 64, 33)])
def test_samples_show_the_last_bit_of_each_value_and_any_expert(dtype, shape):
    weight = torch.randn(2, *shape).to(dtype)[1]  # behind other bytes of its storage
    model = model_of(weight.transpose(0, -1))
    bits = weight.view({1: torch.int8, 2: torch.int16, 4: torch.int32}[dtype.itemsize])
    for part in bits if len(shape) == 3 else [bits]:
        samples = WeightSamples([model])
        assert not samples.changed()
        part.data ^= 1
        assert samples.changed()


def test_samples_show_a_replaced_parameter_and_leave_out_what_the_engine_moves():
    shared = torch.zeros(8)
    model = model_of(torch.zeros(8), shared, shared, torch.empty(0), torch.empty(2, device="meta"))
    samples, without_experts = WeightSamples([model]), WeightSamples([model], "experts")
    shared += 1
    assert not samples.changed()
    model["experts"][0].data = torch.zeros(8)
    assert samples.changed()
    assert not without_experts.changed()


def test_checksums_show_one_value():
    model = model_of(torch.zeros(512, 512))
    before = checksums(model)
    model["experts"][0].data[300, 7] = 1e-20
    assert checksums(model) != before
