"""Three turns behind a shared system prompt, on a server that the manual's lines start."""

import contextlib
import json
import shlex
from dataclasses import dataclass

from manual_reader import MODEL, NODE

SYSTEM = " ".join(f"Room {n} of the hotel has {n % 4 + 1} beds." for n in range(10, 34))
# Each turn is longer than the shortest hit for which SGLang's HiCache asks its storage.
TURNS = [
    " ".join(f"On day {n}, {name} has paid {n * 3} euros." for n in range(10, 30))
    + " Who has paid?"
    for name in ("Anna", "Ben", "Carla")
]
TAIL_TOKENS_MAX = 64  # of a prompt, behind its last whole block


@dataclass(frozen=True)
class Launch:
    """The scripts that start a node, a server with Terrace, and the same server without it."""

    node: str
    server: str
    plain_server: str
    address: str

    @staticmethod
    def of(example, command, first_line, address):
        """The example has the model on the line of `command`, and Terrace on the next ones."""
        node, _, arguments = example.partition(command)
        server = first_line + command + arguments.strip("\n")
        return Launch(first_line + node, server, server.partition("\\\n")[0], address)


def _chat(reader, address, messages):
    request = {"model": MODEL, "messages": messages, "max_tokens": 8, "temperature": 0}
    command = f"curl -sSf {address}/v1/chat/completions -H 'Content-Type: application/json' -d "
    response = json.loads(reader.paste(command + shlex.quote(json.dumps(request))).finish())
    usage = response["usage"]
    cached = (usage.get("prompt_tokens_details") or {}).get("cached_tokens", 0)
    return response["choices"][0]["message"]["content"], usage["prompt_tokens"] - cached


def _converse(reader, script, address):
    """On a new server. Returns the answers, and the prompts' tokens that it has computed."""
    system = {"role": "system", "content": SYSTEM}
    other_user = [system, {"role": "user", "content": "Hello."}]
    messages = [system]
    answers = []
    computed = []
    with contextlib.closing(reader.paste(script)) as terminal:
        terminal.until_serving(address)
        _chat(reader, address, other_user)  # so the engine's own cache has the system prompt
        for turn in TURNS:
            messages.append({"role": "user", "content": turn})
            answer, tokens = _chat(reader, address, messages)
            messages.append({"role": "assistant", "content": answer})
            answers.append(answer)
            computed.append(tokens)
        _chat(reader, address, other_user)  # the saves end meanwhile
    return answers, computed


def check_conversation(reader, launch, flags):
    """A restarted server must hit each turn, and answer as the server without Terrace does.
    `flags` make the server report its cached tokens."""
    reader.paste(launch.node).finish()
    right, alone = _converse(reader, f"{launch.plain_server} {flags}", launch.address)
    first, _ = _converse(reader, f"{launch.server} {flags}", launch.address)
    restarted, computed = _converse(reader, f"{launch.server} {flags}", launch.address)
    print(f"answers: {right}; computed tokens: {alone} alone, {computed} after the restart")
    assert first == restarted == right
    assert max(computed) <= TAIL_TOKENS_MAX < min(alone)
    assert reader.metric(NODE, "terrace_server_served_tokens_total") > 0
