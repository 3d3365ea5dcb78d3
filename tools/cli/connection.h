// Opens clients and namespaces for the commands, and calls the admin service. All calls block,
// limited by --timeout-ms. Single-threaded.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "client/terrace.h"
#include "proto/control.pb.h"
#include "tools/cli/command.h"

namespace terrace {

class NodeRound;  // tools/cli/node_round.h

/// The default namespace of `put` and `get`.
inline constexpr const char* kFilesNamespace = "files";
/// The fingerprint of this namespace. It has raw objects, with any sections and keyed by name.
Fingerprint files_fingerprint();

/// The nodes of --node (client/endpoints.h); at least one. A malformed list stays one name, which
/// client_config() and all calls refuse.
std::vector<std::string> node_names(const Globals& globals);
/// The client's configuration according to the global options. Errors: those of Globals::token and
/// ClientConfig::validate().
StatusOr<ClientConfig> client_config(const Globals& globals);
/// `patient`: each node may take all of --timeout-ms to connect.
StatusOr<std::unique_ptr<Client>> connect(const Globals& globals, bool patient = false);
/// Opens a session with one node as an engine of another host does, and closes it. The data port
/// may be blocked while the control port answers. kPermissionDenied: the token is not one of
/// --tenant.
Status try_data_session(const Globals& globals, const std::string& node);
/// Their endpoints. None in a cluster so large that the client connects to a node only on demand.
std::vector<std::string> nodes_without_session(const Client& client);
/// kNotFound. The message names the nodes that could not be asked.
Status no_such_object(const Client& client, const std::string& name, const std::string& ns);

/// Opens a namespace with the fingerprint that the node has stored for it. Creates `files` if it
/// does not exist. kNotFound: any other namespace does not exist; the message lists the existing
/// ones.
StatusOr<NamespaceId> open_existing(const Globals& globals, Client* client,
                                    const std::string& name);
/// The key for an argument of the command line: "key:" and 64 hex digits, or the object's name.
StatusOr<ChunkKey> key_for(const Client& client, NamespaceId ns, const std::string& text);

/// Waits for the submitted operation and returns its completion, whatever its status. If the
/// submission failed, returns its error. The deadline of the operation limits the wait.
StatusOr<Completion> finish(Client* client, const StatusOr<OpId>& op, const Globals& globals);

/// The status of one node. kInvalidArgument: --node names several.
StatusOr<proto::NodeStatusReply> node_status(const Globals& globals);
StatusOr<proto::NodeStatusReply> node_status_at(const Globals& globals, const std::string& node);
/// Whether a storage node answers at this address.
bool is_node(const Globals& globals, const std::string& name);
/// `failure`, or a plainer error if a call failed because --node names a controller.
Status name_wrong_server(const Globals& globals, const Status& failure);
/// A counter of the status; 0 if there is none of that name.
uint64_t counter_of(const proto::NodeStatusReply& status, const std::string& name);
/// The tenant's namespaces on the nodes of `round` that answer, with the sums of their objects and
/// bytes. An object counts once for each node that has it.
std::vector<proto::ListNamespacesReply::Namespace> list_namespaces(const Globals& globals,
                                                                   NodeRound* round);

/// Fastest first.
std::vector<std::string> tier_names(TierMask tiers);
/// For example "dram, nvme"; "none" for no tier.
std::string tiers_text(TierMask tiers);
}  // namespace terrace
