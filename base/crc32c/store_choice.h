// Finds out whether long copies are faster with streaming stores on this CPU. Thread-safe.
//
// A streaming store bypasses the caches, so the CPU need not read the line first. But a core of a
// Skylake server has so few of them in flight that ordinary stores win.
#pragma once

namespace terrace {

/// The choice of this process. The first call measures, which takes a few milliseconds. The
/// environment variable TERRACE_STORES forces "streaming" or "ordinary"; other values are ignored.
/// Only x86-64 has a choice.
bool uses_streaming_stores();
/// "streaming" or "ordinary".
const char* name_of_stores();
}  // namespace terrace
