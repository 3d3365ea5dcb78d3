"""The prompts that RAG applications send, as token ids. For tests and benchmarks of document reuse.

A shape gives the prompt of each turn of one user. The first and the last token of each document
differ from those of its ingest, as they do when a tokenizer joins them with their neighbours.
"""

import random

from vllm_checks import settle
from vllm_reuse import forget, random_tokens, sampling

DOCUMENT_TOKENS = 200
DOCUMENTS_IN_A_PROMPT = 4
ANSWER_TOKENS = 200
SYSTEM = random_tokens("system", 60)
INGEST_LEAD = random_tokens("the lead of the ingest", 30)
USER, ASSISTANT, BLANK_LINE, EDGE = 251, 252, 253, 254
FIRST_NUMBER = 260


def corpus(name, count=24):
    return [random_tokens((name, number), DOCUMENT_TOKENS) for number in range(count)]


def question(turn):
    return random_tokens(("question", turn), 20)


def context(documents, turn, *, numbered=False):
    tokens = []
    for number, document in enumerate(random.Random(turn).sample(documents, DOCUMENTS_IN_A_PROMPT)):
        tokens += [FIRST_NUMBER + number] * numbered
        tokens += [EDGE, *document[1:-1], EDGE, BLANK_LINE]
    return tokens


def exchanges(first, last):
    """The answers of these turns, each with the next question."""
    tokens = []
    for turn in range(first, last):
        tokens += [*random_tokens(("answer", turn), ANSWER_TOKENS), USER]
        tokens += [*question(turn + 1), ASSISTANT]
    return tokens


def manual(documents, turn):
    return [*SYSTEM, USER, *context(documents, turn), *question(turn), ASSISTANT]


def numbered(documents, turn):
    return [*SYSTEM, USER, *context(documents, turn, numbered=True), *question(turn), ASSISTANT]


def question_first(documents, turn):
    return [*SYSTEM, USER, *question(turn), *context(documents, turn), ASSISTANT]


def chat(documents, turn):
    """Only the last message has documents."""
    history = [USER, *question(0), ASSISTANT, *exchanges(0, turn)][: -len(question(turn)) - 1]
    return [*SYSTEM, *history, *context(documents, turn), *question(turn), ASSISTANT]


def chat_that_keeps_documents(documents, turn):
    tokens = manual(documents, 0)
    for later in range(1, turn + 1):
        tokens += [*random_tokens(("answer", later), ANSWER_TOKENS), USER]
        tokens += [*context(documents, later), *question(later), ASSISTANT]
    return tokens


def documents_in_the_system_prompt(documents, turn):
    return [*SYSTEM, *context(documents, turn), USER, *question(turn), ASSISTANT]


def follow_ups(documents, turn):
    return [*manual(documents, 0), *exchanges(0, turn)]


def other_questions(documents, turn):
    """The same documents in the same order."""
    return [*SYSTEM, USER, *context(documents, 0), *question(turn), ASSISTANT]


def a_short_quotation(documents, turn):
    """Choosing its repair would take longer than computing it."""
    return [*SYSTEM, USER, *documents[turn][:80], *random_tokens(("essay", turn), 400), ASSISTANT]


WITH_NEW_DOCUMENTS = (
    manual,
    numbered,
    question_first,
    chat,
    chat_that_keeps_documents,
    documents_in_the_system_prompt,
)
WITHOUT_NEW_DOCUMENTS = (follow_ups, other_questions, a_short_quotation)


class Meter:
    """Counts the tokens that pass an engine's model here, in its steps and in extra passes."""

    def __init__(self, engine):
        self.engine = engine
        self.tokens = 0

        def count(_module, given):
            self.tokens += given[0].numel()

        def attach(model):
            model.model.embed_tokens.register_forward_pre_hook(count)

        engine.llm.apply_model(attach)

    def send(self, prompts, params=None, salt=None, **how):
        """All at once. Returns the computed tokens, and vLLM's outputs."""
        before = self.tokens
        salted = {"cache_salt": salt} if salt else {}
        given = [{"prompt_token_ids": tokens, **salted} for tokens in prompts]
        outputs = self.engine.llm.generate(given, sampling(params, **how), use_tqdm=False)
        settle(self.engine)
        return self.tokens - before, outputs

    def converse(self, prompts, params=None, salt=None, *, changes_replica):
        """One after the other. Returns the computed tokens and the outputs, without the first turn,
        which only warms the caches. Another replica has nothing in vLLM's own cache."""
        forget(self.engine)
        self.send(prompts[:1], params, salt)
        computed = 0
        outputs = []
        for tokens in prompts[1:]:
            if changes_replica:
                forget(self.engine)
            own, (output,) = self.send([tokens], params, salt)
            computed += own
            outputs.append(output)
        return computed, outputs
