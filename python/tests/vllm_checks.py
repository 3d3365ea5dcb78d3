"""Shared by the tests of the connector's identity and limits."""

import contextlib
import functools
import logging
from unittest import mock

from matrix.processes import in_own_process
from support.waiting import step_until
from vllm_engine import Engine, import_engine

# A busy machine must not hide a hit.
PATIENT = {"always_load": True, "find_deadline": 10, "load_deadline": 10}


@contextlib.contextmanager
def engine_on(node, model, options=None, **arguments):
    """`node` None: without a connector."""
    ours = None if node is None else {"endpoints": node.endpoint, **PATIENT, **(options or {})}
    engine = Engine(model, ours, **arguments)
    try:
        yield engine
        assert engine.counters().get("unexpected_errors", 0) == engine.errors_expected
    finally:
        engine.close()


def forked(test):
    """Runs a test in a process of its own. This process must not have run an engine."""

    @functools.wraps(test)
    def run(**named):
        import_engine()
        in_own_process(functools.partial(test, **named))

    return run


def without_jumps():
    """A context in which engines start as under vLLM 0.35 or earlier."""
    from terrace.engines.vllm.internals.running import RunningPrefills

    return mock.patch.object(RunningPrefills, "refusal", return_value="a test has turned it off")


def tokens_without_connector(model, prompts):
    with engine_on(None, model) as engine:
        return engine.answer(prompts).tokens


def scheduler_of(engine):
    return engine.llm.llm_engine.engine_core.engine_core.scheduler


def worker_side():
    from vllm.distributed.kv_transfer import get_kv_transfer_group

    return get_kv_transfer_group()._worker


def settle(engine):
    """Steps until the nodes have answered all saves."""

    def settled():
        if scheduler_of(engine).has_requests():
            return False
        return all(save.wait() for save in worker_side()._saves)

    step_until(settled, engine.llm.llm_engine.step, "the nodes have answered all saves", 20)


def before_next_load(engine, call):
    """Calls it once, between the next lookup with a hit and its load."""
    connector = scheduler_of(engine).connector
    usual = connector.update_state_after_alloc

    def once(request, blocks, tokens):
        if tokens:
            connector.update_state_after_alloc = usual
            call()
        usual(request, blocks, tokens)

    connector.update_state_after_alloc = once


def store(engine, prompts, **more):
    answer = engine.answer(prompts, **more)
    settle(engine)
    return answer


@contextlib.contextmanager
def vllm_log():
    """All messages. vLLM passes none on to pytest, and removes the handlers of its loggers."""
    lines, make = [], logging.getLogRecordFactory()

    def noting(*arguments, **named):
        record = make(*arguments, **named)
        lines.append(record.getMessage())
        return record

    logging.setLogRecordFactory(noting)
    enabled = logging.Logger.isEnabledFor

    def with_our_info(logger, level):
        return enabled(logger, level) or (level == logging.INFO and "terrace" in logger.name)

    try:
        with mock.patch.object(logging.Logger, "isEnabledFor", with_our_info):
            yield lines
    finally:
        logging.setLogRecordFactory(make)
