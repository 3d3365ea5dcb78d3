// The third stage of a load: the device's work that brings acquired bytes to their blocks. Pure.
#pragma once
#include "client/pool/load_part.h"

namespace terrace {

/// Copies the heads of hot and cold parts to their slots, from views and from the ring's mirror. A
/// CPU cannot read the memory of a GPU, and the marks that bound a decoder's reads must not change
/// when a view is revoked.
std::vector<CopyPiece> head_copies(const LoadPart& part);

struct Placement {
  /// They run first. A decoder needs contiguous bytes, so they also join in the ring a plane that
  /// lies in several pieces of a view.
  std::vector<CopyPiece> copies;
  std::vector<DecodeJob> jobs;
  std::vector<uint32_t> job_reads;  // for each job, its index in LoadPart::reads
};
/// For the chunks that have passed Resolver::check().
Placement placement_of(const LoadPart& part);
/// LoadPart::redirection, for a part that has its slot and whose blocks are in host memory. Empty:
/// the part should pass the ring.
std::vector<CopyPiece> redirection_of(const LoadPart& part);
}  // namespace terrace
