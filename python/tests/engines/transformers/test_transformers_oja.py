"""An update of the PCA basis against Oja's rule as OjaKV states it."""

import torch
from terrace.engines.core.documents.memory import KvShape
from terrace.forms.basis import Basis


def test_an_update_reaches_the_subspace_of_ojas_rule():
    torch.manual_seed(1)
    spread = torch.tensor([4.0, 4, 3, 3, *[0.5] * 12])
    old, new = (
        torch.randn(2000, 16) * spread @ torch.linalg.qr(torch.randn(16, 16)).Q for _ in "ab"
    )
    new *= 2

    def as_kv(rows):
        return rows.expand(1, 2, -1, -1)[:, :, :, None]

    basis = Basis.fit([as_kv(old)], KvShape(1, 1, 16, torch.float32))
    x = torch.cat([old, new]).T  # old and new texts weigh the same
    x = x - x.mean(1, keepdim=True)
    before = want = basis.vectors[0, :, :4]
    for _ in range(200):
        want = torch.linalg.qr(want + 1e-5 * x @ (x.T @ want)).Q
    got = basis.updated([as_kv(new)]).vectors[0, :, :4]
    assert (got @ got.T - want @ want.T).norm() < 0.02
    assert (before @ before.T - want @ want.T).norm() > 1
