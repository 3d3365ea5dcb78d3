#include "base/version.h"

namespace terrace {
const char kVersion[] = TERRACE_VERSION;
}
