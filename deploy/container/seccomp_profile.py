#!/usr/bin/env python3
"""Prints the seccomp profile of a container runtime with io_uring allowed.

Usage: seccomp_profile.py [PROFILE] >seccomp.json

PROFILE is the default profile of Docker or podman (/usr/share/containers/seccomp.json of Debian's
golang-github-containers-common). The result has no conditions any more, because containerd, which
Kubernetes uses, does not evaluate them: it holds for x86-64 and arm64, in a container without added
capabilities."""
import json
import sys
import textwrap

DEFAULT_PROFILE = "/usr/share/containers/seccomp.json"
IO_URING = ["io_uring_enter", "io_uring_register", "io_uring_setup"]


def applies(rule):
    """Whether a rule holds on x86-64 or arm64 without added capabilities."""
    includes, excludes = rule.get("includes") or {}, rule.get("excludes") or {}
    return not includes.get("caps") and any(
        cpu in includes.get("arches", [cpu]) and cpu not in excludes.get("arches", [])
        for cpu in ("amd64", "arm64"))


def derive(profile):
    rules = [{"names": IO_URING, "action": "SCMP_ACT_ALLOW"}]
    for rule in filter(applies, profile["syscalls"]):
        kept = {"names": sorted(rule["names"]), "action": rule["action"]}
        kept.update({key: rule[key] for key in ("args", "errnoRet") if rule.get(key)})
        rules.append(kept)
    return {"defaultAction": profile["defaultAction"],
            "defaultErrnoRet": profile.get("defaultErrnoRet", 1),
            "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32",
                              "SCMP_ARCH_AARCH64"],
            "syscalls": rules}


def text_of(profile):
    """JSON with one rule a paragraph."""
    rules = [textwrap.fill(json.dumps(rule), 100, break_on_hyphens=False)
             for rule in profile["syscalls"]]
    head = json.dumps({**profile, "syscalls": []}).removesuffix("]}")
    return head + "\n" + ",\n".join(rules) + "\n]}"


def main():
    with open(sys.argv[1] if len(sys.argv) > 1 else DEFAULT_PROFILE, encoding="utf-8") as file:
        print(text_of(derive(json.load(file))))


if __name__ == "__main__":
    main()
