"""vLLM's tiers behind a model on a CPU: vLLM itself copies KV only from GPUs to host memory."""

import ctypes

import torch
from vllm.v1.kv_offload.base import OffloadingWorker, TransferResult
from vllm.v1.kv_offload.cpu.shared_offload_region import SharedOffloadRegion
from vllm.v1.kv_offload.tiering.spec import TieringOffloadingSpec


class CpuTieringSpec(TieringOffloadingSpec):
    def get_worker(self, kv_caches):
        if self._worker is None:
            self._worker = CpuWorker(self, kv_caches)
        return self._worker


class CpuWorker(OffloadingWorker):
    """Copies blocks between vLLM's KV cache and the rows of the primary tier, at once."""

    def __init__(self, spec, kv_caches):
        assert spec.blocks_per_chunk == 1
        self._layers = [one.tensor for one in kv_caches.tensors]
        self._region = SharedOffloadRegion(
            engine_id=spec.config.engine_id,
            num_chunks=spec.num_chunks,
            rank=0,
            kv_bytes_per_chunk=spec.kv_bytes_per_chunk,
            cpu_page_size=spec.cpu_page_size_per_worker,
        )
        self._rows = self._region.create_kv_memoryview()
        self._done = []

    def submit_store(self, job_id, src_spec, dst_spec):
        for block, part in self._parts(src_spec, dst_spec.chunk_ids):
            part.copy_(block)
        return self._finish(job_id)

    def submit_load(self, job_id, src_spec, dst_spec):
        for block, part in self._parts(dst_spec, src_spec.chunk_ids):
            block.copy_(part)
        return self._finish(job_id)

    def get_finished(self):
        done, self._done = self._done, []
        return done

    def wait(self, job_ids):
        pass

    make_compute_wait = wait

    def shutdown(self):
        self._rows.release()
        self._region.cleanup()

    def _pages(self, on_device):
        """Of each block, layer by layer. Newer releases name addresses, and no blocks."""
        if not hasattr(on_device, "ptrs"):
            return [[layer[int(block)] for layer in self._layers] for block in on_device.block_ids]
        (count,) = on_device.group_block_counts
        pages = [
            torch.frombuffer((ctypes.c_char * size).from_address(address), dtype=torch.int8)
            for address, size in zip(on_device.ptrs.tolist(), on_device.sizes.tolist(), strict=True)
        ]
        return [pages[block::count] for block in range(count)]

    def _parts(self, on_device, chunks):
        for pages, chunk in zip(self._pages(on_device), chunks, strict=True):
            row = torch.frombuffer(self._rows[int(chunk) : int(chunk) + 1], dtype=torch.int8)
            offset = 0
            for page in pages:
                yield page, row[offset : offset + page.numel()].view(page.shape)
                offset += page.numel()

    def _finish(self, job_id):
        self._done.append(TransferResult(job_id, True))
        return True
