"""Panels with the looks that all dashboards of Terrace share. Each needs a title, one sentence of
description, a unit, thresholds and its queries."""
from collections.abc import Sequence
from typing import TypeVar

from grafana_foundation_sdk.builders import (
    bargauge,
    common,
    dashboard,
    prometheus,
    stat,
    timeseries,
)
from grafana_foundation_sdk.models.common import (
    BarGaugeDisplayMode,
    BigValueColorMode,
    BigValueGraphMode,
    GraphTresholdsStyleMode,
    LegendDisplayMode,
    LegendPlacement,
    StackingMode,
    TooltipDisplayMode,
    VizOrientation,
)
from grafana_foundation_sdk.models.dashboard import (
    DataSourceRef,
    FieldColorModeId,
    Threshold,
    ThresholdsMode,
)

from queries import unless_always_zero
from worst import Worst, grows_with_fleet, note, worst_lines, worst_values

DATA_SOURCE = DataSourceRef(type_val="prometheus", uid="${datasource}")
Steps = Sequence[tuple[float, str]]  # from this value on, the colour
Panel = TypeVar("Panel", stat.Panel, timeseries.Panel, bargauge.Panel)
Queries = Sequence[tuple[str, str]]  # expression and legend

NEUTRAL: Steps = [(0, "blue")]
SMALLEST = 1e-9
# Prometheus holds each series at each point in memory. A rate still covers the time between points.
POINTS_MAX = 500
RATE_POINTS_MAX = 120
NONE_IS_GOOD: Steps = [(0, "green"), (SMALLEST, "orange")]


def thresholds(steps: Steps) -> dashboard.ThresholdsConfig:
    """The first step's colour also holds below its value."""
    values = [Threshold(None if i == 0 else value, color) for i, (value, color) in enumerate(steps)]
    return dashboard.ThresholdsConfig().mode(ThresholdsMode.ABSOLUTE).steps(values)


def described(panel: Panel, title: str, description: str, unit: str, steps: Steps, width: int,
              height: int) -> Panel:
    return (panel.title(title).description(description).unit(unit).thresholds(thresholds(steps))
            .datasource(DATA_SOURCE).span(width).height(height))


def query(expression: str, legend: str, number: int) -> prometheus.Dataquery:
    return (prometheus.Dataquery().expr(expression).legend_format(legend)
            .ref_id(chr(ord("A") + number)).datasource(DATA_SOURCE))


def number(title: str, description: str, unit: str, expression: str, steps: Steps,
           width: int = 6, absent: str = "no requests") -> stat.Panel:
    """One large number. `absent` stands in its place while the expression has no value."""
    panel = described(stat.Panel(), title, description, unit, steps, width, 4)
    return (panel.with_target(query(expression, "", 0).instant()).no_value(absent)
            .graph_mode(BigValueGraphMode.NONE).color_mode(BigValueColorMode.BACKGROUND)
            .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"])))


def bars(title: str, description: str, unit: str, queries: Queries, steps: Steps, width: int = 12,
         most: float | None = None, worst: Worst = Worst.HIGHEST) -> bargauge.Panel:
    """A bar for each series, or for the `worst` ones if their number grows with the fleet."""
    if grows_with_fleet(queries):
        description += f" {note(queries, worst)}"
        queries = worst_values(queries, worst)
    panel = described(bargauge.Panel(), title, description, unit, steps, width, 8)
    if most is not None:
        panel.min(0).max(most)
    for i, (expression, legend) in enumerate(queries):
        panel.with_target(query(expression, legend, i).instant())
    return (panel.orientation(VizOrientation.HORIZONTAL).display_mode(BarGaugeDisplayMode.BASIC)
            .reduce_options(common.ReduceDataOptions().calcs(["lastNotNull"])))


def lines(title: str, description: str, unit: str, queries: Queries, steps: Steps = NEUTRAL,
          width: int = 12, stacked: bool = False, worst: Worst | None = Worst.HIGHEST,
          absent: str = "none") -> timeseries.Panel:
    """Lines over time. Thresholds are drawn as dashed lines. A line that is always 0 is left out,
    unless it is a share: no hits at all is what an operator must see. If the number of lines grows
    with the fleet, it draws the `worst` ones. None: they are few all the same."""
    is_share = unit == "percentunit"
    if worst and grows_with_fleet(queries):
        description += f" {note(queries, worst)}"
        queries = worst_lines(queries, worst, stacked=stacked, keeps_zeros=is_share)
    elif not is_share:
        queries = [(unless_always_zero(expression), legend) for expression, legend in queries]
    panel = described(timeseries.Panel(), title, description, unit, steps, width, 8)
    for i, (expression, legend) in enumerate(queries):
        panel.with_target(query(expression, legend, i))
    has_rates = any("rate(" in expression for expression, _ in queries)
    panel.max_data_points(RATE_POINTS_MAX if has_rates else POINTS_MAX)
    if stacked:
        panel.stacking(common.StackingConfig().mode(StackingMode.NORMAL).group("A"))
    if any(value > SMALLEST for value, _ in steps):
        panel.thresholds_style(
            common.GraphThresholdsStyleConfig().mode(GraphTresholdsStyleMode.DASHED))
    return (panel.fill_opacity(30 if stacked else 5).line_width(1).no_value(absent)
            .color_scheme(dashboard.FieldColor().mode(FieldColorModeId.PALETTE_CLASSIC))
            .tooltip(common.VizTooltipOptions().mode(TooltipDisplayMode.MULTI))
            .legend(common.VizLegendOptions().display_mode(LegendDisplayMode.LIST)
                    .placement(LegendPlacement.BOTTOM).show_legend(True)))
