// Lets a command that runs until Ctrl-C end in order. Thread-safe.
#pragma once
#include "base/clock.h"

namespace terrace {

/// From now on the first SIGINT, SIGTERM or SIGHUP only sets stop_asked(). A second one of the same
/// kind ends the program.
void stop_on_signals();
void ask_to_stop();
bool stop_asked();
/// Blocks for `duration`, or until stop_asked(). Returns stop_asked().
bool wait_for_stop(Nanos duration);
}  // namespace terrace
