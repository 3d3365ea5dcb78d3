#include "tools/evaluation/bench/fio.h"

#include "tools/cli/child_process.h"

namespace terrace {

/// Later arguments replace earlier ones. --thread keeps the CPU time in one process.
StatusOr<std::string> FioFile::run(const std::vector<std::string>& arguments,
                                   milliseconds timeout) const {
  std::vector<std::string> job = {"fio",
                                  "--name=terrace",
                                  "--filename=" + path_,
                                  "--bs=1m",
                                  "--size=" + std::to_string(bytes_),
                                  "--iodepth=8",
                                  "--ioengine=io_uring",
                                  "--direct=1",
                                  "--thread",
                                  "--output-format=json",
                                  "--eta=never"};
  job.insert(job.end(), arguments.begin(), arguments.end());
  return run_program(std::move(job), timeout);
}

/// `direction`: "read" or "write", or "randread" or "randwrite" for random offsets.
StatusOr<Figure> FioFile::timed(std::vector<std::string> arguments, Nanos duration,
                                const std::string& direction) const {
  TERRACE_RETURN_IF_ERROR(created_);
  const auto run_ms = std::chrono::duration_cast<milliseconds>(duration);
  arguments.insert(arguments.end(), {"--time_based=1", "--rw=" + direction,
                                     "--runtime=" + std::to_string(run_ms.count()) + "ms"});
  TERRACE_ASSIGN_OR_RETURN(const std::string report, run(arguments, run_ms + seconds(60)));
  return parse_fio(report, direction.starts_with("rand") ? direction.substr(4) : direction);
}

void FioFile::create(const std::string& directory, uint64_t bytes, Content content) {
  path_ = directory + "/fio.dat";
  bytes_ = bytes;
  std::vector<std::string> arguments = {"--rw=write", "--end_fsync=1"};
  if (content == Content::zeroes) arguments.emplace_back("--zero_buffers=1");
  created_ = run(arguments, seconds(300)).status();
}

StatusOr<Figure> FioFile::read_for(Nanos duration) const {
  return timed({"--fixedbufs=1", "--registerfiles=1"}, duration, "read");
}

StatusOr<Figure> FioFile::write_for(Nanos duration) const {
  // fio 3.33 repeats a sync until its queue of 8 is full, so 8 syncs after 256 blocks stand for one
  // per 32 blocks. With registered buffers its syncs never reach the device, so this job does not
  // register them.
  return timed({"--overwrite=1", "--fdatasync=256"}, duration, "write");
}

StatusOr<Figure> FioFile::write_small_for(Nanos duration) const {
  return timed({"--overwrite=1", "--bs=4k", "--iodepth=32"}, duration, "randwrite");
}
}  // namespace terrace
