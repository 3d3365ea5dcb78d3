"""The semantic cache: check, store and feedback."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from terrace._library import number_of
from terrace.client import Client
from terrace.documents import QUALITIES
from terrace.errors import Error, Status
from terrace.namespace import DURABILITIES
from terrace.semantic.connection import Connection
from terrace.semantic.decisions import Decision, LearnedThreshold, Source
from terrace.semantic.entries import Answer, Entries, StoredKv
from terrace.semantic.forks import restart_after_fork
from terrace.semantic.learning import Teacher
from terrace.semantic.meaning import same_meaning
from terrace.semantic.plans import Plan, Planner
from terrace.semantic.query import EmbeddingOption, Queries, Query
from terrace.semantic.recent import Recent
from terrace.semantic.request import Prompt, parse
from terrace.semantic.totals import REASONS as REASONS  # noqa: PLC0414
from terrace.semantic.totals import Totals
from terrace.semantic.worth import check_ttl, ttl_of, worth_of

ANSWER_CHARS_MAX = 1_000_000
DATA_BYTES_MAX = 16 << 20
_PLANS_KEPT = 8192


@dataclass(frozen=True)
class Lookup:
    """What check() found. True if it is a hit. It can be pickled."""

    hit: bool
    reason: str  # one of REASONS; docs/reference/semantic-cache.md explains them
    answer: str | None = None  # None for a miss
    data: bytes = b""  # as given to store()
    question: str = ""  # the stored one
    similarity: float = 0.0
    seconds: float = 0.0  # as given to store()
    cost: float = 0.0  # as given to store()
    kv: StoredKv | None = None  # only with check(quality="approximate")
    _made: tuple[Query, Plan] | None = field(default=None, repr=False, compare=False)

    def __bool__(self) -> bool:
        return self.hit


class SemanticCache:
    """Answers in the nodes, and the vectors of their questions in the index. Thread-safe.

    A cache that opens its own client also works in a forked process.

    A node or service that fails is a miss, and is logged. Bad input raises ValueError. What the
    caller's own functions raise passes through."""

    def __init__(
        self,
        client: Client | str | Iterable[str] | None = None,
        *,
        name: str = "semantic",
        error_rate: float | None = None,
        decision: Decision | None = None,
        embedding: EmbeddingOption = None,
        same_answer: Callable[[str, str], bool] | None = None,
        judge: Callable[[str, str, str], bool] | None = None,
        dialogue: str = "similar",
        dialogue_similarity: float = 0.9,
        ttl: float | None = None,
        durability: str = "memory",
        index_endpoints: str | Iterable[str] | None = None,
        deadline: float = 0.25,
        seed: int | None = None,
    ) -> None:
        """`client`: a Client, or the endpoints of nodes; None: TERRACE_ENDPOINTS. Caches of one
        tenant and `name` share their entries and what they learn.

        `error_rate` (0.02 unless given) is that of the default `decision`, LearnedThreshold.
        `embedding`: an Embedding, a function from a text to its vector, or the name or folder of an
        ONNX model. None: one for English, and one for other languages. This call waits up to 10 s
        for each that it loads. A request never waits for one: it misses meanwhile.
        same_answer(stored, fresh) says whether two answers agree, and runs inside store(). None:
        they need the same words, apart from layout and plain courtesies. same_meaning also accepts
        rewordings, by an inference model. That model then also bars opposite questions.
        judge(question, stored question, its answer) must accept each hit that is not identical.
        `dialogue`: earlier messages must be "similar", each with a cosine of `dialogue_similarity`,
        or "exact"; or "ignore" them. `deadline`: seconds for each read; writes get four times that.
        `ttl`: seconds for which an answer stays; None: until it is evicted. `durability`: of the
        answers on the nodes. `index_endpoints`: None: the index services that the nodes name.
        `seed` makes the choice of audits repeatable."""
        if decision is not None and error_rate is not None:
            raise ValueError("give error_rate or decision, not both: the decision has its own rate")
        if not 0.5 <= dialogue_similarity <= 1:
            raise ValueError(f"dialogue_similarity is {dialogue_similarity}; it must be 0.5 to 1")
        if not 0.001 <= deadline <= 600:
            raise ValueError(f"deadline is {deadline}; it must be 0.001 to 600 seconds")
        number_of("durability", durability, DURABILITIES)
        self._decision = decision or LearnedThreshold(0.02 if error_rate is None else error_rate)
        self._same_answer, self._judge = same_answer, judge
        self._ttl = check_ttl(ttl)
        self._queries = Queries(name, embedding, dialogue, infers=same_answer is same_meaning)
        self._dialogue_similarity, self._seed = dialogue_similarity, seed
        self._deadline, self._durability = deadline, durability
        self._connection = Connection(client, name, index_endpoints)
        self._start()
        restart_after_fork(self)

    def _start(self) -> None:
        """Runs again in a forked child, which has none of the threads that held the locks."""
        self._random = random.Random(self._seed)
        # store() and feedback() learn from what check() saw, and other stores may come between.
        self._plans = Recent[tuple[Query, Plan]](_PLANS_KEPT)
        self._totals = Totals(self._decision.learns)
        self._entries = Entries(self._connection, self._deadline, self._durability)
        self._planner = Planner(self._entries, self._decision, self._dialogue_similarity)
        self._teacher = Teacher(self._entries, self._decision, self._same_answer, self._totals)

    def check(
        self,
        prompt: Prompt,
        *,
        model: str = "",
        tools: object = None,
        scope: object = None,
        vector: Iterable[float] | None = None,
        quality: str = "exact",
    ) -> Lookup:
        """Looks for an answer to a question, or to a chat's messages in OpenAI's form.

        `model`, `tools`, `scope` and the system messages must equal those of store(). `scope` is
        any JSON value: put there what else changes the answer, such as the user or sampling
        options. `vector` replaces the embedding of the question. quality="approximate": a hit may
        name KV. A request with tool calls, their results or parts that are no text is a miss."""
        number_of("quality", quality, QUALITIES)
        query = self._query(prompt, model, tools, scope, vector)
        try:
            found = Lookup(False, query) if isinstance(query, str) else self._check(query, quality)
        except Error as error:
            self._failed(error)
            found = Lookup(False, "unavailable")
        self._totals.missed(found.reason)
        self._totals.add(
            "checks", "hits" if found.hit else "misses", found.reason,
            seconds_saved=found.seconds, cost_saved=found.cost,
        )  # fmt: skip
        return found

    def store(
        self,
        prompt: Prompt,
        answer: str | None,
        *,
        model: str = "",
        tools: object = None,
        scope: object = None,
        vector: Iterable[float] | None = None,
        data: bytes = b"",
        ttl: float | None = None,
        staticity: float | None = None,
        seconds: float = 0.0,
        cost: float = 0.0,
        kv: StoredKv | None = None,
        after: Lookup | None = None,
    ) -> bool:
        """Keeps the model's fresh answer, and learns from it. Call it after every miss, and never
        with an answer from the cache. False: not stored, as the request is unsupported, the
        embedding is not loaded, or a node or service failed.

        `answer` is the text that is compared; `data`, such as the whole response, is only returned.
        `staticity`, 1 to 10, scales the ttl: 10 keeps all of it. `seconds` and `cost` (in dollars)
        are what the answer took; dear answers are evicted last. `after`: the result of check(),
        which helps if another process made it. answer=None: the model gave something that is not
        to be kept, such as a tool call; the cache only learns that its candidate was wrong."""
        _check_answer(answer, data)
        ttl = ttl_of(self._ttl if ttl is None else ttl, staticity)
        worth = worth_of(seconds, cost, staticity)
        if isinstance(query := self._query(prompt, model, tools, scope, vector), str):
            return False
        made = self._plans.take(_key_of(query))
        if after is not None and after._made and _key_of(after._made[0]) == _key_of(query):
            made = after._made
        try:
            query, plan = made or self._planner.plan(query)
            lesson = self._teacher.learn(query, plan, answer)
            if answer is None:
                return False
            if not lesson.redundant:
                kept = Answer(answer, query.texts, bytes(data), float(seconds), float(cost), kv)
                self._entries.add(query, kept, lesson.group, ttl, worth)
        except Error as error:
            self._failed(error)
            return False
        if plan.reason == "identical" and plan.entry:
            self._entries.erase_answer(plan.entry)
        self._queries.dimensions = query.dimensions or self._queries.dimensions
        self._totals.add("stores")
        return True

    def feedback(
        self,
        asked: Lookup | Prompt,
        correct: bool,
        *,
        model: str = "",
        tools: object = None,
        scope: object = None,
        vector: Iterable[float] | None = None,
    ) -> bool:
        """Reports whether a hit was right. `asked` is its Lookup, or else give the arguments of
        its check(). After a wrong one, that request is a miss until store() brings its own answer.
        False: there was no hit to report on, or a service failed."""
        if isinstance(asked, Lookup):
            query, plan = asked._made if asked.hit and asked._made else (None, None)
        else:
            made = self._query(asked, model, tools, scope, vector)
            if isinstance(made, str):
                return False
            query, plan = self._plans.get(_key_of(made)) or (made, None)
        if query is None:
            return False
        try:
            query, now = self._planner.plan(query)
            plan = plan if plan and plan.source is Source.HIT else now
            if plan.entry is None:
                return False
            # The request may have got an answer of its own since the hit.
            if not correct and (now.reason != "identical" or now.entry == plan.entry):
                self._entries.reject(query)
                if plan.reason == "identical":
                    self._entries.erase_answer(plan.entry)
            if plan.choice and self._decision.learns:
                note = self._decision.note(plan.choice, bool(correct), Source.HIT)
                self._entries.add_note(query.scope, plan.entry, note, plan.pool)
        except Error as error:
            self._failed(error)
            return False
        self._plans.take(_key_of(query))
        self._totals.add(reported_wrong=not correct)
        return True

    def flush(self, timeout: float | None = None) -> bool:
        """Returns True at once, because store() learns before it returns. For programs of 0.3
        and 0.4, whose caches compared answers in a thread."""
        return True

    def clear(self) -> None:
        """Removes the answers of this cache's name, in all scopes and for all processes, with what
        was learned from them. terrace.Error: a node or service failed, and some may be left."""
        self._entries.clear()

    def statistics(self) -> dict[str, float]:
        """Totals of this object, with a count for each of REASONS. docs/reference/semantic-cache.md
        lists them."""
        return self._totals.copy()

    def close(self) -> None:
        """Closes the client if the cache opened it. Idempotent."""
        self._connection.close()

    def __enter__(self) -> SemanticCache:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _query(
        self,
        prompt: Prompt,
        model: str,
        tools: object,
        scope: object,
        vector: Iterable[float] | None,
    ) -> Query | str:
        """The query, or the reason why there is none."""
        request = parse(prompt, model, tools, scope)
        if request is None:
            return "unsupported"
        return self._queries.make(request, vector) or "loading"

    def _check(self, query: Query, quality: str) -> Lookup:
        self._plans.take(_key_of(query))  # an older plan must not outlive a failure
        query, plan = self._planner.plan(query)
        reason, answer = self._serve(query, plan)
        if answer is None and plan.choice and reason != "audit":
            # No chance sent this request to the model, so it stands for no other.
            plan = plan._replace(choice=plan.choice._replace(serve=0.0))
        plan = plan._replace(source=Source.MISS if answer is None else Source.HIT)
        self._plans.put(_key_of(query), (query, plan))
        if answer is None or plan.entry is None:
            return Lookup(False, reason, similarity=plan.similarity, _made=(query, plan))
        self._entries.count_use(query.scope, plan.entry)
        return Lookup(
            True, reason, answer.text, answer.data, answer.asked[-1], plan.similarity,
            answer.seconds, answer.cost, answer.kv if quality == "approximate" else None,
            (query, plan),
        )  # fmt: skip

    def _serve(self, query: Query, plan: Plan) -> tuple[str, Answer | None]:
        """The reason, and the answer of a hit."""
        if plan.entry is None or not plan.entry.key:
            return plan.reason, None
        if plan.choice and (reason := self._withheld(plan.choice.serve)):
            return reason, None
        if (answer := self._entries.load(query.scope, plan.entry)) is None:
            return "gone", None
        if plan.reason == "similar":
            if query.is_opposed_to(answer.asked):
                return "guard", None
            if self._judge and not self._judge(query.texts[-1], answer.asked[-1], answer.text):
                return "judge", None
        return plan.reason, answer

    def _withheld(self, serve: float) -> str | None:
        """Why a candidate with this chance to be served is not. None: it is."""
        if not serve:
            return "uncertain"
        return "audit" if self._random.random() >= serve else None

    def _failed(self, error: Error) -> None:
        # The status of a vector whose size is not its scope's is also that of a missing service.
        if error.status is Status.INVALID_ARGUMENT or " dimensions" in str(error):
            raise ValueError(str(error)) from None
        self._totals.failed(error)


def _key_of(query: Query) -> bytes:
    """The same before and after the multilingual embedding has loaded."""
    query = query.former or query
    return query.scope + query.digest


def _check_answer(answer: str | None, data: bytes) -> None:
    if answer is None:
        return
    if not isinstance(answer, str) or not isinstance(data, bytes | bytearray):
        raise ValueError(
            f"the answer is a {type(answer).__name__} and its data a {type(data).__name__}; they "
            "must be a string and bytes"
        )
    if len(answer) > ANSWER_CHARS_MAX or len(data) > DATA_BYTES_MAX:
        raise ValueError(
            f"the answer has {len(answer)} characters and {len(data)} bytes of data; the cache "
            f"takes at most {ANSWER_CHARS_MAX} and {DATA_BYTES_MAX}"
        )
    if not answer.strip():
        raise ValueError("the answer is empty; store only answers that have some text")
