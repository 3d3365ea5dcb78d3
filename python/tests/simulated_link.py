"""A link in simulated time. Pages are tiny, so the real loads end at once. This link holds their
reports back for the time of the real bytes."""

import collections
import copy
import dataclasses
import math
import time

from terrace.engines.core.load_rule import NO_LIMITS
from vllm.v1.outputs import KVConnectorOutput

_LAYERS = 50  # of a load by layer, only the first one cannot overlap the step


@dataclasses.dataclass
class Transfer:
    name: str
    seconds: float  # that it still needs the link alone
    begins: float
    deadline: float = math.inf
    load: object = None  # Terrace's message
    patience: float = math.inf  # the deadline is never further away
    earns: float = 0  # seconds of deadline, for each second in which the link delivers


class Link:
    """Loads share it evenly. The pieces of a jump count as one load, and arrive in their order.
    seconds_of(tokens, has_checkpoint) is the time of a load that has the link alone."""

    def __init__(self, connector, seconds_of):
        self._connector, self.seconds_of = connector, seconds_of
        self._now, self._new, self._chains = 0.0, [], {}
        self._ended, self._reported = {}, set()  # by this link, with their failures; by the workers
        self.stalls_at = self.fails_at = math.inf
        self.on_end = lambda _transfer, _has_arrived: None
        allocated = connector.update_state_after_alloc

        def note(request, blocks, tokens):
            if tokens:
                self._new.append(Transfer(request.request_id, self.seconds_of(tokens, True), 0))
            allocated(request, blocks, tokens)

        connector.update_state_after_alloc = note

    def tell_rate(self, nodes, bytes_per_second, nvme=None):
        """Terrace's scheduler gets this rate in place of what its workers measure. Its deadlines
        then count in simulated time."""
        connector = self._connector
        client, build = connector._scheduler._client, connector.build_connector_meta
        add_rates = type(client).add_rates
        lines = "".join(
            f"load {node.endpoint} {path} {tier} {rate} 1e-4 16 0\n"
            for node in nodes
            for path in ("tcp", "shm")
            for tier, rate in (("dram", bytes_per_second), ("nvme", nvme or bytes_per_second))
        )

        def tell(_measured=None):  # a rate fades unless it is renewed
            add_rates(client, f"terrace-rates 1 {int(time.time()) + 1}\n{lines}".encode())

        def note(output):
            metadata = build(output)
            self._note(metadata)
            metadata.loads = [
                dataclasses.replace(each, limits=NO_LIMITS) for each in metadata.loads
            ]
            return metadata

        if "add_rates" not in vars(client):
            connector.build_connector_meta = note
        client.add_rates = tell
        tell()

    def _note(self, metadata):
        rules, plain = self._connector._scheduler._rules, {t.name: t for t in self._new}
        lead, trailing = next(r for r in rules if r.full), {r.group for r in rules if r.trailing}
        for load in metadata.loads:
            if load.jump:
                blocks = sum(len(each.ids) for each in load.blocks if each.group == lead.group)
                has_checkpoint = any(each.group in trailing for each in load.blocks)
                seconds = self.seconds_of(blocks * lead.block_tokens, has_checkpoint)
                self._new.append(Transfer(load.request, seconds, 0, load=load))
            else:
                plain[load.request].load = load
        self._drop(lambda transfer: transfer.name in metadata.cancelled, "cancelled")

    def transfers(self):
        return [transfer for chain in self._chains.values() for transfer in chain]

    def begin_step(self, begins, seconds):
        """After vLLM has planned a step that computes for so long. Returns how long it lasts, and
        whether it has loads. Only pieces and loads by layer do not wait for its end."""
        new, self._new = self._new, []
        if layers := sum(each.seconds for each in new if each.load and each.load.by_layer):
            seconds = max(seconds, layers) + min(seconds, layers) / _LAYERS
        for each in new:
            if each.load and each.load.by_layer:
                continue
            chain = each.load and each.load.jump
            each.begins = begins if chain else begins + seconds
            if each.load and each.load.patience:  # as the worker adds them up
                others = sum(t.load.patience for t in self.transfers() if t.load)
                each.patience = max(others + each.load.patience, 0.05)
                each.deadline = each.begins + each.patience
                each.earns = each.load.limits.link_seconds / each.seconds
            self._chains.setdefault(chain or each.name, collections.deque()).append(each)
        return seconds, bool(new)

    def end_step(self, output, now):
        """Changes the workers' output of a step that ends now."""
        result = output.kv_connector_output
        self._reported |= (result and result.finished_recving) or set()
        self._advance(min(now, self.stalls_at, self.fails_at))
        self._drop(lambda _: now >= self.fails_at, "failed")
        self._drop(lambda transfer: now >= transfer.deadline, "late")
        if not self._reported:
            return
        result = output.kv_connector_output = result or KVConnectorOutput()
        result.finished_recving = self._reported & self._ended.keys()
        self._reported -= result.finished_recving
        for transfer, why in map(self._ended.pop, result.finished_recving):
            self.on_end(transfer, not why)
            if why in ("failed", "late"):
                _report_failure(result, transfer, is_late=why == "late")

    def _advance(self, end):
        while self._now < end:
            heads = [chain[0] for chain in self._chains.values()]
            active = [each for each in heads if each.begins <= self._now]
            events = [end, *(each.begins for each in heads if each.begins > self._now)]
            then = min(events + [self._now + len(active) * each.seconds for each in active])
            for each in active:
                each.seconds -= (then - self._now) / len(active)
                earned = (then - self._now) * each.earns
                each.deadline = min(each.deadline + earned, then + each.patience)
            self._now = then
            self._drop(lambda transfer: transfer.seconds < 1e-7, "")

    def _drop(self, has_ended, why):
        for name, chain in list(self._chains.items()):
            for transfer in list(filter(has_ended, chain)):
                chain.remove(transfer)
                self._ended[transfer.name] = transfer, why
            if not chain:
                del self._chains[name]


class Timeline:
    """The simulated time of an idle scheduler from now on. Its GPU runs a step while the scheduler
    plans the next one. seconds_of(tokens) is the time of a step."""

    def __init__(self, scheduler, link, seconds_of):
        self.now, self.first_tokens = 0.0, {}  # their times, by request
        schedule, update, ends = (
            scheduler.schedule,
            scheduler.update_from_output,
            collections.deque(),
        )

        def begin_step(*given, **named):
            step, begins = schedule(*given, **named), ends[-1] if ends else self.now
            seconds, _ = link.begin_step(begins, seconds_of(step.total_num_scheduled_tokens))
            ends.append(begins + seconds)
            return step

        def end_step(step, output):
            self.now, output = ends.popleft(), copy.copy(output)  # vLLM reuses an empty one
            link.end_step(output, self.now)
            results = update(step, output)
            for one in (one for each in results.values() for one in each.outputs):
                self.first_tokens.setdefault(one.request_id, self.now)
            return results

        scheduler.schedule, scheduler.update_from_output = begin_step, end_step


def _report_failure(result, transfer, *, is_late):
    from terrace.engines.vllm.connector import metadata

    failure = metadata.LoadResults({transfer.name}, {transfer.name} if is_late else set())
    message = metadata.WorkerMetadataList([metadata.WorkerMetadata((0, 0), 0, failure)])
    earlier = result.kv_connector_worker_meta
    result.kv_connector_worker_meta = earlier.aggregate(message) if earlier else message
    if not transfer.load.jump:
        result.failed_recving = {*result.failed_recving, transfer.name}
