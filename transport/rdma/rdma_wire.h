// The wire format between RDMA peers: the endpoint, which travels over the control channel, the
// frame around everything that is sent, and the records inside. docs/reference/formats.md specifies
// every byte. Pure functions; includes no verbs. All input is untrusted.
#pragma once
#include <array>
#include <bitset>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/limits.h"
#include "base/region.h"
#include "base/status.h"
#include "transport/rdma/ports/rail.h"

namespace terrace {

inline constexpr uint8_t kRdmaVersion = 1;
inline constexpr size_t kRdmaPathsMax = 8;
/// Some ports of a transport, by their numbers in it.
using RdmaPorts = std::bitset<kRdmaPathsMax>;
inline constexpr RdmaPorts kAllRdmaPorts{(1U << kRdmaPathsMax) - 1};
inline constexpr uint32_t kRdmaFrameBytes = 8192;
/// The most unacknowledged frames of a side. The other side has as many receive buffers.
inline constexpr uint32_t kRdmaFrameWindow = 32;
/// The most unfinished transfers of a side. The other side has as many slots.
inline constexpr uint32_t kRdmaTransfers = 64;
/// Limit of the bodies of these transfers together. A single transfer is always allowed.
inline constexpr uint32_t kRdmaTransferBodiesMax = 2 * kBodyBytesMax;

// Endpoint: the addresses of one side's queue pairs.
/// In a node's answer. Only an offered path has an address and queue pairs.
enum class RdmaPathState : uint8_t {
  offered = 0,
  unpaired = 1,  // the node has no port for it
  failed = 2,    // its pair does not work now; the client may offer it again
};
struct RdmaPathEndpoint {
  std::array<uint8_t, 16> gid{};
  uint16_t lid = 0;
  bool ethernet = true;
  uint8_t mtu = 1;        // IBV_MTU_256 = 1 to IBV_MTU_4096 = 5
  uint8_t reads_max = 1;  // RDMA READs that this side serves at once
  uint32_t message_qpn = 0;
  uint32_t message_psn = 0;
  uint32_t data_qpn = 0;
  uint32_t data_psn = 0;
  RdmaPathState state = RdmaPathState::offered;
  bool spare = false;  // slow or distant: for use only if no other pair works
  RdmaRail rail{};
  bool operator==(const RdmaPathEndpoint&) const = default;
};
struct RdmaEndpoint {
  std::vector<RdmaPathEndpoint> paths{};  // an answer has the partners in the order of the offer
  bool skips_paths = false;  // the sender knows the states of paths, and the record `path`
  bool operator==(const RdmaEndpoint&) const = default;
};
std::string encode(const RdmaEndpoint& endpoint);
/// kInvalidArgument: too short, too long, or a value that no port has. kFailedPrecondition: another
/// version, or other windows.
StatusOr<RdmaEndpoint> decode_rdma_endpoint(std::string_view bytes);
inline constexpr size_t kRdmaPathBytes = 40;
std::string encode(const RdmaPathEndpoint& path);
/// kInvalidArgument.
StatusOr<RdmaPathEndpoint> decode_rdma_path(std::span<const std::byte> bytes);

// Frame: one SEND.
struct RdmaFrameHeader {
  bool goodbye = false;       // the sender closed this peer
  uint32_t bytes = 0;         // of records that follow
  uint64_t sequence = 0;      // 1, 2, ...; 0: not counted, carries no records
  uint64_t acknowledged = 0;  // the last sequence that arrived in order
  bool operator==(const RdmaFrameHeader&) const = default;
};
inline constexpr size_t kRdmaFrameHeaderBytes = 24;
inline constexpr size_t kRdmaFramePayloadBytes = kRdmaFrameBytes - kRdmaFrameHeaderBytes;
void encode(const RdmaFrameHeader& header, std::span<std::byte, kRdmaFrameHeaderBytes> into);
/// kInvalidArgument; kFailedPrecondition: another version.
StatusOr<RdmaFrameHeader> decode_rdma_frame(std::span<const std::byte> frame);

// Record: a message, or a control record, which concerns a transfer or a path. The records of one
// side form a stream that may be cut into frames at any byte.
enum class RdmaRecordType : uint8_t {
  hello = 1,     // body: the session's secret; the first record of the client
  hello_ok = 2,  // answers hello
  message = 3,   // body: the upper layer's
  signal = 4,    // a write of no bytes. body: the upper layer's
  write = 5,     // requests to write. body: fragment table, then the upper layer's bytes
  read = 6,      // requests to read. body: fragment table
  grant = 7,     // allows a write or a read. body: the addresses, for this transfer only
  refused = 8,   // refuses a write or a read; argument: status code
  landed = 9,    // the write had landed before its queue pair was lost
  /// The requester has finished a read, or a write that was granted a second time.
  finished = 10,
  abandoned = 11,  // the requester gives up; it has posted nothing
  revoke = 12,     // the memory's owner needs it: abandon the transfer unless it was posted
  /// A data queue pair was replaced (argument: its number, bytes: PSN), or its path was abandoned
  /// (argument 0). id: version of the queue pair.
  lane = 13,
  /// The client offers new queue pairs for a path that has failed, or the node answers. body: one
  /// path of an endpoint. id: version of the data queue pair.
  path = 14,
};
struct RdmaRecord {
  RdmaRecordType type = RdmaRecordType::message;
  uint8_t path = 0;    // of grant, lane and path
  uint16_t count = 0;  // message: kind; write, read, grant: entries of the table
  uint32_t body_bytes = 0;
  uint64_t tag = 0;
  uint64_t id = 0;  // of a transfer: 1, 2, ... in the order of the requests
  /// This side's transfers below this id are finished; 0 in messages, which control records may
  /// overtake.
  uint64_t unfinished = 0;
  uint32_t argument = 0;  // write, signal: immediate; grant: version of the data queue pair
  uint32_t bytes = 0;     // write, read: payload
  bool operator==(const RdmaRecord&) const = default;
};
inline constexpr size_t kRdmaRecordBytes = 40;
void encode(const RdmaRecord& record, std::span<std::byte, kRdmaRecordBytes> into);
/// kInvalidArgument: unknown type, or a length or count that exceeds its limit or does not match
/// the others.
StatusOr<RdmaRecord> decode_rdma_record(std::span<const std::byte, kRdmaRecordBytes> bytes);

/// One run of granted memory.
struct RdmaGrantEntry {
  uint64_t address = 0;
  uint32_t key = 0;
  uint32_t length = 0;
  bool operator==(const RdmaGrantEntry&) const = default;
};
inline constexpr size_t kRdmaGrantEntryBytes = 16;
/// A span may cross the border between two registrations, and then needs two entries.
inline constexpr size_t kRdmaGrantEntriesMax = 2 * kFramesFragmentsMax;
std::vector<std::byte> encode(std::span<const RdmaGrantEntry> entries);
/// kInvalidArgument: an empty entry, one that wraps around, or a sum other than `total_bytes`.
StatusOr<std::vector<RdmaGrantEntry>> decode_rdma_grant(std::span<const std::byte> body,
                                                        uint64_t total_bytes);
}  // namespace terrace
