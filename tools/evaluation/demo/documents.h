// The documents of the demo, and the questions about them.
#pragma once
#include <cstddef>
#include <string>
#include <vector>

#include "base/status.h"

namespace terrace {

struct Document {
  std::string name;
  std::string text;
};

/// The `docs` directory of the checkout that this program was built in. kNotFound: there is none,
/// so --docs is needed.
StatusOr<std::string> default_documents_directory();

struct DocumentLimits {
  size_t documents_max = 4;
  size_t bytes_min = 0;  // shorter files are skipped; a byte is one token
  size_t bytes_max = 0;  // longer files are truncated
};
/// Reads the .md and .txt files of `directory` and its subdirectories, the largest first. Skips
/// files that are no text, and adds the reason to `skipped`. kNotFound: there is no such directory,
/// or no text that is large enough.
StatusOr<std::vector<Document>> load_documents(const std::string& directory,
                                               const DocumentLimits& limits,
                                               std::vector<std::string>* skipped);

/// The common beginning of all prompts about a document.
std::string prefix_of(const Document& document);
/// The questions about every document.
const std::vector<std::string>& demo_questions();
std::string prompt_of(const Document& document, const std::string& question);
}  // namespace terrace
