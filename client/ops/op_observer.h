// For the library's own operations.
#pragma once
#include "client/terrace.h"

namespace terrace {

/// Takes the completion of an operation that the engine does not know of.
class OpObserver {
 public:
  /// On the client's loop thread. Must not block.
  virtual void completed(Completion completion) = 0;

 protected:
  ~OpObserver() = default;
};

/// The code of a key in the completion of a request.
inline StatusCode key_code(const Completion& completion, size_t key) {
  if (key < completion.key_codes.size()) return completion.key_codes[key];
  return completion.status.ok() ? StatusCode::kInternal : completion.status.code();
}
}  // namespace terrace
