// The version of this build.
#pragma once

namespace terrace {
/// From project() in CMakeLists.txt.
extern const char kVersion[];
}  // namespace terrace
