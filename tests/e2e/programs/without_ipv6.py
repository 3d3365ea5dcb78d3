#!/usr/bin/env python3
"""Runs a command as on a kernel without IPv6: socket(AF_INET6) answers EAFNOSUPPORT.

Usage: without_ipv6.py COMMAND [ARGUMENT]..."""

import errno
import os
import platform
import socket
import sys

from without_io_uring import (
    BPF_JUMP_IF_EQUAL,
    BPF_LOAD_WORD,
    BPF_RETURN,
    SECCOMP_RET_ALLOW,
    SECCOMP_RET_ERRNO,
    install_filter,
    instruction,
)

SOCKET_CALLS = {"x86_64": 41, "aarch64": 198}
CALL_OFFSET, FIRST_ARGUMENT_OFFSET = 0, 16  # in struct seccomp_data


def deny_ipv6():
    """Installs the filter in this process."""
    program = instruction(BPF_LOAD_WORD, CALL_OFFSET)
    program += instruction(BPF_JUMP_IF_EQUAL, SOCKET_CALLS[platform.machine()], if_false=3)
    program += instruction(BPF_LOAD_WORD, FIRST_ARGUMENT_OFFSET)
    program += instruction(BPF_JUMP_IF_EQUAL, socket.AF_INET6, if_false=1)
    program += instruction(BPF_RETURN, SECCOMP_RET_ERRNO | errno.EAFNOSUPPORT)
    program += instruction(BPF_RETURN, SECCOMP_RET_ALLOW)
    install_filter(program)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    deny_ipv6()
    os.execvp(sys.argv[1], sys.argv[1:])
