"""The part of the keys that names the weights of a running SGLang. It does not tell its storage."""

from __future__ import annotations

import functools
import importlib
import inspect
import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.core.guard import Guard
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.sglang.internals import identity, needs
from terrace.engines.sglang.internals.rank_weights import RankState, RankWeights
from terrace.engines.sglang.internals.ranks import ANSWER_SECONDS, OtherRanks, count_ranks
from terrace.engines.sglang.internals.running import RunningEngine, find_controller
from terrace.engines.sglang.internals.weight_files import difference_from_files

log = logging.getLogger("terrace")

# The modules whose classes replace weights in a running engine, and their methods that do not.
_UPDATERS = (
    "sglang.srt.managers.scheduler_components.weight_updater",
    "sglang.srt.model_executor.model_runner_components.weight_updater",
)
_HARMLESS = ("_", "get_", "check_", "save_", "init_", "destroy_", "release_", "resume_")
_SALT_DIGITS = 32
_POLL_SECONDS = 0.005  # until all ranks have reached a flush
_PAUSE_SECONDS = 16 * ANSWER_SECONDS  # after a rank has not answered


class Weights:
    """One for the process, so that it outlives an adapter that SGLang detaches. Any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._guard = Guard(log)
        self._engine: RunningEngine | None = None
        self._files: list[str] | None = None
        self._others: OtherRanks | None = None
        self._watches_updaters = False
        self._watched_pool: Any = None
        self._controller: Any = None  # only while no method reports the flushes
        self._backup_thread: object = None
        self._salt = ""
        self._salt_state: RankState | None = None  # this rank's, when it computed the salt
        self._paused_until = 0.0

    def watch(self, features: Features, *, restricted: str, pool: Any = None) -> None:
        """Call it while SGLang's scheduler attaches the adapter. Turns off what it cannot do.
        Without a host `pool` that SGLang clears, the adapter must call note_flush(). With
        `restricted`, a result of Release.why_restricted(), it replaces no method."""
        engine = RunningEngine()
        if self._engine is not None and self._engine.scheduler is engine.scheduler:
            self._own.note_unobserved_events()
        else:
            self._start(engine)
        if not engine.is_starting() and engine.has_empty_cache(pool):
            self.note_flush()
        if not engine.models():
            features.turn_off("the adapter cannot find SGLang's model", needs.SAMPLES)
        features.turn_off(restricted, needs.UPDATES)
        if needs.UPDATES in features and not self._watch_updaters():
            features.turn_off("SGLang's updaters of weights are unknown", needs.UPDATES)
        if pool is not None and pool is not self._watched_pool:
            self._watch_flushes(pool, may_replace=needs.SAMPLES in features and not restricted)
        has_all_samples = needs.SAMPLES in features and not identity.moving_weights()
        if not has_all_samples and needs.UPDATES not in features:
            why = features.why_off(needs.UPDATES)
            features.turn_off(f"the adapter would not notice new weights, because {why}", CACHE)

    def file_digests(self) -> list[str]:
        """identity.sglang_weights() at the first watch(). A trainer may replace the files later."""
        return identity.sglang_weights() if self._files is None else self._files

    def note_flush(self) -> None:
        with self._guard:
            self._own.note_flush()

    def flushes(self) -> int:
        return self._own.flushes

    def revision(self) -> int:
        """Grows with each flush, and with each change of this rank's weights. Raises Refusal."""
        return self._own_state().revision

    def salt(self, *, ask_ranks: bool = False) -> str:
        """For the names of a lookup, a load or a store. Empty for the weights of the files, and
        equal in engines with equal weights. Raises Refusal.

        A rank's KV also depends on the weights of the others, so a store needs `ask_ranks` unless
        no rank has a new revision(). A lookup does not: the changed rank makes it a miss."""
        with self._lock:
            own = self._own_state()
            if ask_ranks or own != self._salt_state:
                self._salt_state = None
                states = self._states_of_all(own)
                if not states:
                    raise Refusal("another rank has not reported its weights")
                self._set_salt(states)
                self._salt_state = own
            return self._salt

    def _start(self, engine: RunningEngine) -> None:
        from sglang.srt.runtime_context import get_parallel

        self._own = RankWeights(engine)
        if engine.models():
            self._files = identity.sglang_weights()
        if engine.is_starting():
            self._own.confirm(has_file_weights=identity.loads_files())
        elif why := _why_not_file_weights(engine):
            log.warning(
                "Terrace: this engine shares no KV with those that have the adapter from their "
                "start, because %s. If its weights are unchanged, start it with the adapter",
                why,
            )
        else:
            self._own.confirm(has_file_weights=True)
            if identity.was_updated_from_disk():
                self._own.distrust_cache()
        if count_ranks() > 1:
            self._group = get_parallel().attn_dp_rank  # its ranks serve the same requests
            self._others = OtherRanks(self._answer)
        self._engine = engine

    def _note_update(self) -> None:
        self._own.note_update()

    def _own_state(self) -> RankState:
        # A flush restarts the storage threads.
        thread = None if self._controller is None else self._controller.backup_thread
        if thread is not self._backup_thread:
            self._own.note_unobserved_events()
            self._backup_thread = thread
        return self._own.state()

    def _answer(self) -> tuple[int, RankState] | None:
        with self._guard:
            return self._group, self._own_state()
        return None

    def _states_of_all(self, own: RankState) -> list[RankState]:
        """Empty, with a warning: unknown."""
        if self._others is None:
            return [own]
        if time.monotonic() < self._paused_until:
            return []
        try:
            return self._ask(self._others, own)
        except RuntimeError as error:
            self._paused_until = time.monotonic() + _PAUSE_SECONDS
            log.warning(
                "Terrace gives no hits for %.0f s, because a rank has not reported its weights "
                "within %.0f s: %s. Check in the log that every rank has started the adapter",
                _PAUSE_SECONDS,
                ANSWER_SECONDS,
                error,
            )
            return []

    def _ask(self, others: OtherRanks, own: RankState) -> list[RankState]:
        """A rank with fewer flushes is still in an update, so its answer would be out of date."""
        deadline = time.monotonic() + ANSWER_SECONDS
        while time.monotonic() < deadline:
            if all(answers := others.ask()):
                peers = [RankState(*state) for group, state in answers if group == self._group]
                if all(each.flushes >= own.flushes for each in peers):
                    states = [RankState(*state) for _, state in answers]
                    states.insert(others.own_rank, own)
                    return states
            time.sleep(_POLL_SECONDS)
        raise RuntimeError("it cannot read them, or has not flushed its cache")

    def _set_salt(self, states: list[RankState]) -> None:
        is_private = any(each.private_salt for each in states)
        before = self._salt
        if not is_private and all(each.has_file_weights for each in states):
            self._salt = ""
            return
        self._salt = digest_of([each.digest + each.private_salt for each in states])[:_SALT_DIGITS]
        if self._salt != before and is_private:
            log.warning(
                "Terrace: SGLang's cache may hold KV of earlier weights, so this engine uses keys "
                "of its own until %s",
                "/flush_cache" if self._controller is None else "it restarts",
            )
        elif self._salt != before:
            log.info("Terrace: this engine shares KV with those whose weights are %s", self._salt)

    def _watch_flushes(self, pool: Any, *, may_replace: bool) -> None:
        if may_replace:
            pool.clear = _after(pool.clear, self.note_flush)
            self._watched_pool = pool
            self._controller = None
            return
        self._controller = find_controller()
        if self._controller is None:
            raise Refusal("the adapter cannot find HiCache's controller, which shows the flushes")

    def _watch_updaters(self) -> bool:
        """False: there is none."""
        if self._watches_updaters:
            return True
        try:
            modules = list(map(importlib.import_module, _UPDATERS))
        except ImportError:
            return False
        updaters = [
            kind
            for module in modules
            for _, kind in inspect.getmembers(module, inspect.isclass)
            if kind.__module__ == module.__name__ and any("weights" in name for name in vars(kind))
        ]
        for updater in updaters:
            for name, method in list(vars(updater).items()):
                if inspect.isfunction(method) and not name.startswith(_HARMLESS):
                    setattr(updater, name, _after(method, self._note_update))
        self._watches_updaters = bool(updaters)
        return self._watches_updaters


def _after(method: Callable[..., Any], note: Callable[[], None]) -> Callable[..., Any]:
    @functools.wraps(method)
    def noted(*arguments: Any, **named: Any) -> Any:
        try:
            return method(*arguments, **named)
        finally:
            note()

    return noted


def _why_not_file_weights(engine: RunningEngine) -> str:
    """Empty: the engine has the weights of its files."""
    try:
        pairs = list(zip(engine.models(), identity.checkpoints(), strict=True))
        return next(filter(None, (difference_from_files(*pair) for pair in pairs)), "")
    except Exception as error:
        return f"the adapter cannot compare the weights with the model's files: {error!r}"


weights = functools.cache(Weights)
