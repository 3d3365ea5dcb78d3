// Draws charts as PNG files, with gnuplot.
#pragma once
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"

namespace terrace {

struct PlotLine {
  std::string name;
  std::vector<std::pair<double, double>> points;  // x, y; in the order of the line
  bool thick = false;                             // to make one line stand out
};

struct Plot {
  std::string title;
  std::string x_label;
  std::string y_label;
  bool log_x = false;
  bool log_y = false;
  std::vector<PlotLine> lines;  // each with at least one point
};

/// The text from which gnuplot draws the chart into `path`. All names appear as they are.
std::string gnuplot_script(const Plot& plot, const std::string& path);
/// Draws the chart. kUnavailable: gnuplot is missing or failed; the message names its package and
/// quotes it.
Status draw_png(const Plot& plot, const std::string& path);
}  // namespace terrace
