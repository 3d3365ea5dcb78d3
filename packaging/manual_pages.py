#!/usr/bin/env python3
"""Makes the manual pages of programs from what they print with --help.

Usage: manual_pages.py COMMAND_LINE EVALUATION SERVER... FOLDER; writes FOLDER/man1/terrace.1.gz for
the command line, and FOLDER/man8/terraced.8.gz and so on for the servers. EVALUATION is the program
that the command line starts for some commands. For programs of another CPU, the variable QEMU has
the emulator's command, with commas between its words."""
import gzip
import os
import pathlib
import re
import subprocess
import sys


def run(name, program, *arguments):
    """What the program prints when it is called by `name`."""
    words = [name]
    if emulator := os.environ.get("QEMU"):
        words = [*emulator.split(","), "-0", *words, program]
        program = words[0]
    return subprocess.run([*words, *arguments], executable=program, check=True,
                          capture_output=True, text=True).stdout


def roff(text):
    """`text` as roff prints it: hyphens can be copied, and no line is a request."""
    text = text.replace("\\", "\\e").replace("-", "\\-")
    return "\\&" + text if text.startswith((".", "'")) else text


def parts(help_text):
    """(heading, lines) of each part of a help text; the first has no heading."""
    heading, lines = "", []
    for line in help_text.splitlines():
        if found := re.fullmatch(r"(\S.*):", line):
            yield heading, lines
            heading, lines = found[1], []
        elif line and not line.startswith(" ") and heading:  # text after a part
            yield heading, lines
            heading, lines = "", [line]
        else:
            lines.append(line)
    yield heading, lines


def entries(lines):
    """(term, description) of each line like "  --option TYPE   description"; one that does not fit
    goes on, indented, in the next lines."""
    found = []
    for line in filter(str.strip, lines):
        if re.match(r"  \S", line):
            found.append([*re.split(r" {2,}", line.strip(), maxsplit=1), ""][:2])
        else:
            found[-1][1] = f"{found[-1][1]} {line.strip()}".strip()
    return found


def write_part(out, heading, lines):
    if heading == "Examples":
        out += [".PP", ".EX", *(roff(line) for line in lines if line), ".EE"]
    elif heading:
        for term, description in entries(lines):
            if not term.startswith("-h,"):
                out += [".TP", f".B {roff(term)}", roff(description)]
    else:
        out += ["", *(roff(line) for line in lines if line)]


def commands_of(help_text):
    return [term for heading, lines in parts(help_text) if heading.startswith("Subcommands")
            for term, _ in entries(lines)]


def write_command(out, name, program, command):
    """The section of one command of the program, then those of its own commands."""
    help_text = run(name, program, *command, "--help")
    description, usage, *rest = filter(None, help_text.split("\n", 2))
    inner = []
    out += [f".SS {roff(usage.removeprefix('Usage: '))}", roff(description)]
    for heading, lines in parts(rest[0]):
        if heading.startswith("Subcommands"):
            inner = [term for term, _ in entries(lines)]
        else:
            common = (i for i, line in enumerate(lines) if line.startswith("Exit codes:"))
            write_part(out, heading, lines[:next(common, None)])  # the page says that once
    for word in inner:
        write_command(out, name, program, [*command, word])


def page_of(program, section, delegated):
    """The page, from a help text that begins with "name - what it is" and a line "Usage: ...".
    `delegated` maps commands to the other program that runs them. That program is asked directly,
    because an emulated program cannot start another one."""
    name = pathlib.Path(program).name
    help_text = run(name, program, "--help")
    title, usage, rest = re.fullmatch(r"(.+)\n+Usage: (.+)\n((?:.*\n)*)", help_text).groups()
    version = run(name, program, "--version").strip()
    out = [f'.TH {name.upper()} {section} "" "{version}" "Terrace"', ".SH NAME", roff(title),
           ".SH SYNOPSIS", roff(usage)]
    for heading, lines in parts(rest):
        if any(lines) and not heading.startswith("Subcommands"):
            subject, _, remark = heading.partition(" (")  # "Options (in the file with _ for -)"
            out.append(f".SH {subject.upper() or 'NOTES'}")
            if remark:
                out.append(roff(remark[0].upper() + remark[1:-1] + "."))
            write_part(out, heading, lines)
    commands = commands_of(help_text)
    if commands:
        out.append(".SH COMMANDS")
    for command in commands:
        write_command(out, name, delegated.get(command, program), [command])
    return "\n".join(out) + "\n"


def main():
    command_line, evaluation, *servers, folder = sys.argv[1:]
    evaluation_help = run(pathlib.Path(evaluation).name, evaluation, "--help")
    delegated = dict.fromkeys(commands_of(evaluation_help), evaluation)
    for program, section in ((command_line, 1), *((server, 8) for server in servers)):
        path = pathlib.Path(folder) / f"man{section}" / f"{pathlib.Path(program).name}.{section}.gz"
        path.parent.mkdir(parents=True, exist_ok=True)
        page = page_of(program, section, delegated)
        path.write_bytes(gzip.compress(page.encode(), mtime=0))


if __name__ == "__main__":
    main()
