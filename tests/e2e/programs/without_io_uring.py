#!/usr/bin/env python3
"""Runs a command as the default seccomp profiles of Docker and containerd do: the three calls of
io_uring answer EPERM. It needs no privileges. The filter holds for all processes that the command
starts.

Usage: without_io_uring.py COMMAND [ARGUMENT]..."""
import ctypes
import os
import struct
import sys

CALLS = (425, 426, 427)  # io_uring_setup, io_uring_enter, io_uring_register on all architectures
EPERM = 1

PR_SET_NO_NEW_PRIVS = 38
PR_SET_SECCOMP = 22
SECCOMP_MODE_FILTER = 2
SECCOMP_RET_ALLOW = 0x7FFF0000
SECCOMP_RET_ERRNO = 0x00050000
BPF_LOAD_WORD = 0x20  # BPF_LD | BPF_W | BPF_ABS
BPF_JUMP_IF_EQUAL = 0x15  # BPF_JMP | BPF_JEQ | BPF_K
BPF_RETURN = 0x06  # BPF_RET | BPF_K


def instruction(code, value, if_true=0, if_false=0):
    return struct.pack("=HBBI", code, if_true, if_false, value)


def deny_io_uring():
    """Installs the filter in this process."""
    program = instruction(BPF_LOAD_WORD, 0)  # the number of the call
    for left, call in zip(reversed(range(len(CALLS))), CALLS):
        program += instruction(BPF_JUMP_IF_EQUAL, call, if_true=left + 1)
    program += instruction(BPF_RETURN, SECCOMP_RET_ALLOW)
    program += instruction(BPF_RETURN, SECCOMP_RET_ERRNO | EPERM)
    install_filter(program)


def install_filter(program):
    """`program`: the instructions of a seccomp filter."""
    code = ctypes.create_string_buffer(program, len(program))
    filter_program = struct.pack("@HP", len(program) // 8, ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    none = ctypes.c_ulong(0)
    for arguments in ((PR_SET_NO_NEW_PRIVS, ctypes.c_ulong(1), none, none, none),
                      (PR_SET_SECCOMP, ctypes.c_ulong(SECCOMP_MODE_FILTER), filter_program, none,
                       none)):
        if libc.prctl(*arguments) != 0:
            raise OSError(ctypes.get_errno(), "prctl")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    deny_io_uring()
    os.execvp(sys.argv[1], sys.argv[1:])
