"""`terrace locate` with prompts of tokens, over real nodes."""

import terrace
from locate_service import locate, model, put_chunks
from several_nodes import each_key


def test_locate_names_the_prefix_that_each_node_has_on_all_ranks(node, own_node):
    tokens = list(range(4 * 700 + 3))
    for each, blocks_of_ranks in ((node, (700, 600)), (own_node, (2, 2))):
        with terrace.Client(each.endpoint) as client:
            namespace = client.namespace("located", model(4))
            for rank, blocks in enumerate(blocks_of_ranks):
                put_chunks(namespace, namespace.prefix_keys(tokens[: 4 * blocks], rank))
    with locate(f"{own_node.endpoint},{node.endpoint}", "--deadline-ms", "2s") as ask:

        def found(**more):
            answer = ask(namespace="located", token_ids=tokens, **more)
            nodes = [(each["endpoint"], each["tokens"]) for each in answer["nodes"]]
            return nodes, [each["node"] for each in answer["failed_nodes"]]

        assert found() == ([(node.endpoint, 2800), (own_node.endpoint, 8)], [])
        assert found(ranks=2) == ([(node.endpoint, 2400), (own_node.endpoint, 8)], [])
        own_node.kill()
        assert found() == ([(node.endpoint, 2800)], [own_node.endpoint])


def test_locate_counts_runs_and_single_blocks(own_node):
    tokens = list(range(4 * 400))
    with terrace.Client(own_node.endpoint) as client:
        single = client.namespace("located", model(4))
        runs = single.open_runs(16)
        for rank, tail in enumerate((5, 5, 3)):
            keys = each_key(single.prefix_keys(tokens, rank))
            put_chunks(single, b"".join(keys[:16] + keys[352 : 352 + tail]))
            put_chunks(runs, b"".join(keys[31:352:16]))
    with locate(own_node.endpoint, "--deadline-ms", "10s") as ask:
        for ranks, blocks in ((1, 357), (3, 355)):
            (found,) = ask(token_ids=tokens, ranks=ranks)["nodes"]
            assert (found["tokens"], found["bytes"]) == (4 * blocks, 128 * blocks * ranks)
        assert ask(token_ids=tokens[: 4 * 40])["nodes"][0]["tokens"] == 4 * 32
