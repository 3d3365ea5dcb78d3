"""`python -m terrace COMMAND`."""

import argparse
import sys

from terrace import __version__, doctor, model_commands
from terrace.evaluation.demos import client as demo
from terrace.evaluation.quality import command as quality
from terrace.rag import ingest


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        "python -m terrace", description="The KV-cache store Terrace: its client for Python."
    )
    parser.add_argument("--version", action="version", version=__version__)
    commands = parser.add_subparsers(metavar="COMMAND", required=True)
    demo.add_command(commands)
    doctor.add_command(commands)
    ingest.add_command(commands)
    model_commands.add_commands(commands)
    quality.add_command(commands)
    options = parser.parse_args(arguments)
    run = options.run
    return int(run(options))


if __name__ == "__main__":
    sys.exit(main())
