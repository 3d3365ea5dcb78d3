// The functions that add the commands of `terrace-evaluation`, for the table in main.cc.
#pragma once
#include "tools/cli/command.h"

namespace terrace {
void add_demo(Command app, Invocation* invocation);
void add_bench(Command app, Invocation* invocation);
void add_replay(Command app, Invocation* invocation);
void add_sim(Command app, Invocation* invocation);
void add_advise(Command app, Invocation* invocation);
}  // namespace terrace
