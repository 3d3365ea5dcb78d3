// The functions that add the commands of `terrace`, for the table in main.cc.
#pragma once
#include "tools/cli/command.h"

namespace terrace {
void add_put(Command app, Invocation* invocation);
void add_get(Command app, Invocation* invocation);
void add_ls(Command app, Invocation* invocation);
void add_stat(Command app, Invocation* invocation);
void add_rm(Command app, Invocation* invocation);
void add_explain(Command app, Invocation* invocation);
void add_pin(Command app, Invocation* invocation);
void add_unpin(Command app, Invocation* invocation);
void add_move(Command app, Invocation* invocation);
void add_clear(Command app, Invocation* invocation);
void add_purge(Command app, Invocation* invocation);
void add_tier(Command app, Invocation* invocation);
void add_node(Command app, Invocation* invocation);
void add_cluster(Command app, Invocation* invocation);
void add_controller(Command app, Invocation* invocation);
void add_events(Command app, Invocation* invocation);
void add_top(Command app, Invocation* invocation);
void add_locate(Command app, Invocation* invocation);
void add_trace(Command app, Invocation* invocation);
void add_fsck(Command app, Invocation* invocation);
void add_doctor(Command app, Invocation* invocation);
void add_try(Command app, Invocation* invocation);
}  // namespace terrace
