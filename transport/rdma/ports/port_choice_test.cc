// Goal: a process uses the ports that its user names, or else the fast ones near its GPU or CPUs.
// Method: the sysfs tree of a made-up host with eight GPUs, written to a temporary folder.
#include "transport/rdma/ports/port_choice.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>

namespace terrace {
namespace {

/// Each NUMA node has two host bridges with two switches each, and each switch a GPU and a port of
/// 400 Gb/s. The ports are not numbered like the GPUs.
class EightGpuHost : public ::testing::TestWithParam<const char*> {
 protected:
  static constexpr int kPortOfGpu[8] = {0, 3, 4, 5, 6, 9, 10, 11};

  void SetUp() override {
    for (int gpu = 0; gpu < 8; ++gpu) {
      const std::string above = switch_of(gpu);
      add_pci(above + "/0000:0a:00.0", gpu_address(gpu), gpu / 4, "0x10de", "0x030200");
      add_card(kPortOfGpu[gpu], above + "/0000:0a:01.0", gpu / 4, "400", GetParam());
    }
    add_card(1, "pci0000:20/0000:20:01.0", 0, "200", "Ethernet");  // storage
    add_card(7, "pci0000:a0/0000:a0:01.0", 1, "200", "Ethernet");
    add_card(2, switch_of(0) + "/0000:0a:02.0", 0, "25", "Ethernet");  // management, beside GPU 0
    add_card(8, "pci0000:a0/0000:a0:02.0", 1, "25", "Ethernet");
    add_port("mlx5_8", 2, "25", "Ethernet");
    add_pci("pci0000:20/0000:20:02.0", "0000:21:00.0", 0, "0x10de", "0x068000");  // an NVSwitch
    for (int card = 0; card < 12; ++card) devices_.push_back("mlx5_" + std::to_string(card));
  }
  void TearDown() override { std::filesystem::remove_all(root_); }

  static std::string gpu_address(int gpu) { return "0000:" + std::to_string(gpu + 1) + "b:00.0"; }
  static std::string switch_of(int gpu) {
    const std::string bus = "0000:0" + std::to_string(gpu / 2);
    return "pci" + bus + "/" + bus + ":0" + std::to_string(gpu % 2) + ".0/0000:09:00.0";
  }
  void write(const std::string& file, const std::string& line) {
    std::filesystem::create_directories((root_ / file).parent_path());
    std::ofstream(root_ / file) << line << '\n';
  }
  void link(const std::string& name, const std::string& to) {
    std::filesystem::create_directories((root_ / name).parent_path());
    std::filesystem::create_directory_symlink(root_ / to, root_ / name);
  }
  std::string add_pci(const std::string& above, const std::string& address, int numa_node,
                      const char* vendor, const char* kind) {
    std::string folder = "devices/" + above + "/" + address;
    write(folder + "/numa_node", std::to_string(numa_node));
    write(folder + "/vendor", vendor);
    write(folder + "/class", kind);
    link("bus/pci/devices/" + address, folder);
    return folder;
  }
  void add_card(int card, const std::string& above, int numa_node, const std::string& rate,
                const char* layer) {
    const std::string name = "mlx5_" + std::to_string(card);
    const std::string address = "0001:" + std::to_string(card + 10) + ":00.0";
    link("class/infiniband/" + name + "/device",
         add_pci(above, address, numa_node, "0x15b3", "0x020700"));
    add_port(name, 1, rate, layer);
  }
  void add_port(const std::string& name, int number, const std::string& rate, const char* layer) {
    const std::string port = "class/infiniband/" + name + "/ports/" + std::to_string(number);
    write(port + "/state", "4: ACTIVE");
    write(port + "/rate", rate + " Gb/sec (4X)");
    write(port + "/link_layer", layer);
  }
  void take_down(const std::string& name) {
    write("class/infiniband/" + name + "/ports/1/state", "1: DOWN");
  }
  /// The used ports without "mlx5_", spares in brackets; or the error.
  std::string chosen(const RdmaPortWishes& wishes) {
    const auto choices = choose_rdma_ports(read_rdma_ports(root_, devices_), wishes);
    if (!choices.ok()) return choices.status().message();
    EXPECT_GE(choices->size(), 13u);
    std::string text;
    for (const RdmaPortChoice& choice : *choices) {
      EXPECT_FALSE(choice.why.empty());
      if (choice.use == RdmaPortUse::none) continue;
      const std::string name = choice.port.name().substr(5);
      text += text.empty() ? "" : " ";
      text += choice.use == RdmaPortUse::spare ? "(" + name + ")" : name;
    }
    return text;
  }
  PciPlace gpu(int number) { return read_pci_place(root_, gpu_address(number)); }

  const std::filesystem::path root_ =
      std::filesystem::temp_directory_path() / ("terrace-sysfs-" + std::to_string(::getpid()));
  std::vector<std::string> devices_;
};
INSTANTIATE_TEST_SUITE_P(Fabrics, EightGpuHost, ::testing::Values("InfiniBand", "Ethernet"));

TEST_P(EightGpuHost, the_tree_is_read) {
  const std::vector<RdmaPort> ports = read_rdma_ports(root_, devices_);
  ASSERT_EQ(ports.size(), 13u);
  EXPECT_EQ(ports[0].ethernet, std::string(GetParam()) == "Ethernet");
  EXPECT_EQ(ports[0].gbit_per_s, 400);
  EXPECT_EQ(ports[9].name(), "mlx5_8:2");
  EXPECT_EQ(ports[9].place.numa_node, 1);
  EXPECT_EQ(read_gpu_addresses(root_).size(), 8u);
  EXPECT_EQ(read_pci_place(root_, "0000:1B:00.0").path, gpu(0).path);
  EXPECT_EQ(gpu(0).path.size(), 5u);
  EXPECT_TRUE(read_pci_place(root_, "0000:ff:00.0").path.empty());
}

TEST_P(EightGpuHost, each_gpu_gets_the_fast_port_of_its_switch_and_its_neighbours_as_a_spare) {
  for (int number = 0; number < 8; ++number) {
    const std::string own = std::to_string(kPortOfGpu[number]);
    const std::string spare = "(" + std::to_string(kPortOfGpu[number ^ 1]) + ")";
    EXPECT_EQ(chosen({.gpu = gpu(number)}),
              number % 2 == 0 ? own + " " + spare : spare + " " + own);
  }
}

TEST_P(EightGpuHost, without_that_port_a_gpu_gets_the_next_nearest) {
  take_down("mlx5_0");
  EXPECT_EQ(chosen({.gpu = gpu(0)}), "3 (4)") << "behind the same host bridge";
  take_down("mlx5_3");
  EXPECT_EQ(chosen({.gpu = gpu(0)}), "1 4 5") << "on the same NUMA node";
}

TEST_P(EightGpuHost, a_shard_prefers_its_numa_node_and_keeps_spares) {
  EXPECT_EQ(chosen({.numa_nodes = {1}}), "(0) (3) (4) 6 7 9 10 11");
  EXPECT_EQ(chosen({.ports_max = 2, .numa_nodes = {1}}), "6 9");
  EXPECT_EQ(chosen({.names = {"=mlx5_0", "mlx5_2", "mlx5_6"}, .numa_nodes = {0}}), "0 (2) (6)");
}

TEST_P(EightGpuHost, a_process_on_all_cpus_gets_the_fastest_ports) {
  EXPECT_EQ(chosen({.numa_nodes = {0, 1}}), "0 3 4 5 6 9 10 11");
}

TEST_P(EightGpuHost, names_of_devices_are_used_as_they_stand) {
  EXPECT_EQ(chosen({.names = {"mlx5_8:2", "mlx5_1", "mlx5_8"}, .gpu = gpu(0)}), "8:2 1 8");
  take_down("mlx5_1");
  EXPECT_EQ(chosen({.names = {"mlx5_1", "mlx5_0"}}), "1 0") << "so that it can come back";
}

TEST_P(EightGpuHost, filters_are_those_of_nccl) {
  EXPECT_EQ(chosen({.names = {"mlx5"}, .gpu = gpu(5)}), "(6) 9");
  EXPECT_EQ(chosen({.names = {"mlx5_:2"}}), "8:2");
  EXPECT_EQ(chosen({.names = {"=mlx5_1", "mlx5_7", "absent"}, .gpu = gpu(5)}), "(1) 7");
  EXPECT_EQ(chosen({.names = {"=mlx5_8"}}), "8 8:2");
  EXPECT_EQ(chosen({.names = {"^mlx5_1"}, .gpu = gpu(7)}), "6 7 9") << "also mlx5_10 and mlx5_11";
  EXPECT_EQ(chosen({.names = {"^=mlx5_1"}, .gpu = gpu(7)}), "(10) 11");
}

TEST_P(EightGpuHost, errors_say_what_is_there) {
  take_down("mlx5_1");
  const auto says = [this](std::vector<std::string> names, const std::string& part) {
    const std::string said = chosen({.names = std::move(names), .ports_max = 2});
    EXPECT_NE(said.find(part), std::string::npos) << said;
  };
  says({"mlx5_0", "mlx6_0"}, "no RDMA device mlx6_0; this host has mlx5_0 mlx5_1 (down) mlx5_2");
  says({"mlx5_0:2"}, "no RDMA device mlx5_0:2");
  says({"mlx5_1"}, "RDMA port mlx5_1 is not active");
  says({"^mlx5"}, "no active RDMA port to use");
  says({"mlx5_0", "mlx5_3", "mlx5_4"}, "names 3 ports; at most 2");
  says({"mlx5_0:x"}, "want a port from 1 to 255");
  says({"mlx5_0", "^mlx5_1"}, "only before the first name");
}

TEST_P(EightGpuHost, rails_follow_the_bus_and_survive_a_failed_port) {
  take_down("mlx5_0");
  std::ranges::reverse(devices_);
  for (uint8_t rank = 1; rank < 8; ++rank) {
    const auto choices = *choose_rdma_ports(read_rdma_ports(root_, devices_), {.gpu = gpu(rank)});
    const auto near = std::ranges::find(choices, RdmaPortUse::regular, &RdmaPortChoice::use);
    EXPECT_EQ(near->rail, (RdmaRail{rank, 8}));
    EXPECT_EQ(near->gpu_distance, 0u);
    const auto spare = std::ranges::find(choices, RdmaPortUse::spare, &RdmaPortChoice::use);
    EXPECT_EQ(spare->gpu_distance, rank == 1 ? 2u : 1u);
  }
}

TEST(RdmaPortsOfAHost, without_sysfs_all_devices_are_equal) {
  const std::vector<std::string> devices = {"rxe0", "rxe1"};
  const auto choices = choose_rdma_ports(read_rdma_ports("/absent", devices), {.numa_nodes = {0}});
  ASSERT_TRUE(choices.ok());
  EXPECT_EQ(std::ranges::count(*choices, RdmaPortUse::regular, &RdmaPortChoice::use), 2);
}
}  // namespace
}  // namespace terrace
