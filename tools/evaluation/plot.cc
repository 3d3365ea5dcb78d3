#include "tools/evaluation/plot.h"

#include <cstdio>
#include <filesystem>
#include <fstream>

#include "tools/cli/child_process.h"
#include "tools/evaluation/temporary_directory.h"

namespace terrace {
namespace {

constexpr milliseconds kDrawTimeout{60'000};

/// In single quotes gnuplot takes every character as it is, except the quote itself.
std::string quoted(const std::string& text) {
  std::string out = "'";
  for (const char c : text) {
    out += c == '\n' ? ' ' : c;
    if (c == '\'') out += c;
  }
  return out + "'";
}

std::string number(double value) {
  char text[32];
  std::snprintf(text, sizeof text, "%.9g", value);
  return text;
}
}  // namespace

std::string gnuplot_script(const Plot& plot, const std::string& path) {
  std::string script =
      "set terminal pngcairo noenhanced size 1000,600 font 'sans,11'\n"
      "set output " +
      quoted(path) +
      "\n"
      "set title " +
      quoted(plot.title) +
      "\n"
      "set xlabel " +
      quoted(plot.x_label) +
      "\n"
      "set ylabel " +
      quoted(plot.y_label) +
      "\n"
      "set grid\nset key outside right\n";
  if (plot.log_x) script += "set logscale x\n";
  if (plot.log_y) script += "set logscale y\n";
  std::string draw;
  for (size_t i = 0; i < plot.lines.size(); ++i) {
    const std::string data = "$line" + std::to_string(i);
    script += data + " << END\n";
    for (const auto& [x, y] : plot.lines[i].points) script += number(x) + " " + number(y) + "\n";
    script += "END\n";
    draw += (i == 0 ? "plot " : ", ") + data + " with linespoints linewidth " +
            (plot.lines[i].thick ? "4" : "1.5") + " title " + quoted(plot.lines[i].name);
  }
  return script + draw + "\n";
}

Status draw_png(const Plot& plot, const std::string& path) {
  TERRACE_ASSIGN_OR_RETURN(const TemporaryDirectory directory, TemporaryDirectory::create("plot"));
  const std::string script = directory.path() + "/chart.gnuplot";
  std::ofstream(script) << gnuplot_script(plot, std::filesystem::absolute(path));
  const StatusOr<std::string> drawn = run_program({"gnuplot", script}, kDrawTimeout);
  if (drawn.ok()) return ok_status();
  return error(drawn.status().code(), path + " was not drawn (it needs the package gnuplot-nox): " +
                                          drawn.status().message());
}
}  // namespace terrace
