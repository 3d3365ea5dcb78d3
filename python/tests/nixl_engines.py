"""Prefill and decode engines with the manual's configuration for NIXL, each in its own process.
An engine steps only during a call, so that a test can place a fault between two steps."""

import collections
import contextlib
import functools
import itertools
import os
import signal
import sys
import time
from unittest import mock

from manual_examples import configurations
from matrix.engine import HANG_SECONDS, MatrixEngine, fill_with_noise
from matrix.faults import wrap
from matrix.processes import FORK, Child
from nixl_packages import ON_LOOPBACK, PACKAGES
from support.ports import free_port
from support.waiting import step_until
from terrace.engines.vllm import plugin as vllm_plugin
from vllm import SamplingParams
from vllm.distributed.kv_transfer import get_kv_transfer_group
from vllm_engine import import_engine


def of_the_manual():
    """The configurations of the prefill engine and the decode engine."""
    found = configurations("docs/engines/routing.md", "--kv-transfer-config")
    return [each for each in found if each["kv_connector"] == "MultiConnector"]


class _Engine(MatrixEngine):
    def __init__(self, model, transfer):
        # A long prompt takes several steps, as with vLLM's default.
        sizes = {"max_model_len": 1024, "max_num_batched_tokens": 512}
        super().__init__(model, "family", "", "plain", kv_transfer_config=transfer, **sizes)
        self._names, self._events = map(str, itertools.count()), collections.Counter()
        wrap(self.scheduler, "_update_after_schedule", self._count_tokens)
        if transfer is not None:
            wrap(self.scheduler.connector, "get_num_new_matched_tokens", self._count_wait)
            for connector in (self.scheduler.connector, get_kv_transfer_group()):
                wrap(connector, "get_kv_connector_stats", self._count_statistics)

    def _count_statistics(self, statistics):
        for connector, its in statistics.data.items() if statistics else ():
            if connector.startswith("Nixl"):
                self._events.update({f"nixl_{name}": sum(each) for name, each in its.data.items()})
            else:
                self._events.update(its.data)

    def _count_tokens(self, _, step):
        self._events["computed"] += step.total_num_scheduled_tokens

    def _count_wait(self, answer, *_):
        self._events["waits"] += answer[0] is None

    def _parts(self):
        """The workers of NIXL and of Terrace."""
        both = get_kv_transfer_group().sub_connectors
        nixl, ours = sorted(both, key=lambda each: type(each).__name__)
        return nixl.connector_worker, ours._worker

    def _step_until(self, holds):
        def step():
            for output in self.llm.llm_engine.step():
                self._output = output
            if not self.scheduler.running:
                time.sleep(0.003)

        step_until(holds, step, "the engine makes progress", HANG_SECONDS)

    def fields_for_prefill(self):
        """As Dynamo sends them. It raises ValueError for a configuration that it does not know."""
        from dynamo.vllm.kv_connector_protocols import make_kv_connector_protocol

        protocol = make_kv_connector_protocol(self.llm.llm_engine.vllm_config)
        return protocol.prefill_request_kv_transfer_params()

    def add(self, prompt, tokens, fields=None):
        how = SamplingParams(
            temperature=0, max_tokens=tokens, ignore_eos=True, detokenize=False, logprobs=0,
            extra_args=fields and {"kv_transfer_params": fields},
        )  # fmt: skip
        self._name, self._tokens = next(self._names), tokens
        self.llm.llm_engine.add_request(self._name, {"prompt_token_ids": prompt}, how)

    def finish(self):
        """The answer to the last request, and its kv_transfer_params."""
        self._step_until(lambda: not self.llm.llm_engine.has_unfinished_requests())
        return self._said(self._output, self._tokens), self._output.kv_transfer_params

    def cancel(self):
        self.llm.llm_engine.abort_request([self._name])

    def until_nixl_reads(self):
        """Also takes some steps during the transfer, which must not end meanwhile."""
        transfers, steps = self._parts()[0]._recving_transfers, itertools.count()
        self._step_until(lambda: any(transfers.values()) and next(steps) == 20)

    def signal_at_next_load(self, pid, number):
        """The node freezes after the lookup, and gets the signal once the load is under way."""
        loads = self._parts()[1].loads

        def add(*given):
            del loads.add
            os.kill(pid, signal.SIGSTOP)
            loads.add(*given)
            loads.submit = submit

        def submit(*given):
            del loads.submit
            loads.submit(*given)
            os.kill(pid, number)
            self._events["faults"] += 1

        loads.add = add

    def negate_weights(self):
        """An update of the weights, which a second call takes back."""

        def negate(model):
            weights = (each for name, each in model.named_parameters() if "qkv_proj" in name)
            next(weights).data.neg_()

        self.llm.apply_model(negate)
        assert self.llm.reset_prefix_cache()

    def counts(self):
        """Since the last call, after the saves have ended: the statistics of both connectors, the
        tokens `computed`, and the `waits` of requests for a connector's answer."""
        ours, busy = self._parts()[1], self.scheduler.connector.has_pending_push_work
        self._step_until(lambda: not busy() and all(save.wait() for save in ours._saves))
        with mock.patch.object(
            self.scheduler.connector, "has_pending_push_work", return_value=True
        ):
            for _ in range(3):  # an idle engine would not report the last saves
                self.llm.llm_engine.step()
        counts, self._events = +self._events, collections.Counter()
        assert not counts["unexpected_errors"]
        return counts

    def forget(self):
        """Without a reset, after which a request would wait for the identity of the weights."""
        self._step_until(lambda: not (self.scheduler.has_requests() or self.core.batch_queue))
        assert self.pool.reset_prefix_cache(), "a connector still holds a block"
        self.llm.collective_rpc(fill_with_noise)
        self._events.clear()


def _let_nixl_sleep():
    """Its progress thread otherwise polls without a pause, and takes a core for each engine."""
    from nixl import _bindings

    agent = _bindings.nixlAgent

    def with_pauses(name, config):
        config.pthrDelay = 5000  # microseconds
        return agent(name, config)

    _bindings.nixlAgent = with_pauses


def _serve(pipe, model, transfer, endpoint):
    sys.path.append(PACKAGES)
    port = str(free_port())
    os.environ.update(ON_LOOPBACK, VLLM_NIXL_SIDE_CHANNEL_PORT=port, TERRACE_ENDPOINTS=endpoint)
    _let_nixl_sleep()
    vllm_plugin.register()  # as the installed package's entry point does
    engine = _Engine(model, transfer)
    while True:
        name, arguments = pipe.recv()
        pipe.send(getattr(engine, name)(*arguments))


class RemoteEngine:
    """Has the methods of _Engine. `transfer` None: vLLM alone."""

    def __init__(self, model, transfer=None, endpoint=""):
        import_engine()
        self._pipe, theirs = FORK.Pipe()
        self._child = Child(_serve, theirs, model, transfer, endpoint)
        theirs.close()
        self.serve([1], 1)

    def __getattr__(self, name):
        return functools.partial(self._call, name)

    def _call(self, name, *arguments):
        with contextlib.suppress(EOFError, ConnectionError):
            self._pipe.send((name, arguments))
            return self._pipe.recv()
        return self._child.result()  # raises its error

    def serve(self, *request):
        self.add(*request)
        return self.finish()

    def freeze(self):
        os.kill(self._child._process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self._child._process.pid, os.WSTOPPED)

    def close(self):
        """Kills it."""
        self._child._process.kill()
        self._child._process.join()
