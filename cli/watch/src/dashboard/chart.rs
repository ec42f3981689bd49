//! Plots the history of a metric as SVG. The style sheet colours the text and the grid.

use std::error::Error;
use std::time::Instant;

use plotters::prelude::{
    AreaSeries, BindKeyPoints, ChartBuilder, Color, IntoDrawingArea, RGBColor, SVGBackend,
};

use crate::feed::{Feed, HISTORY_SAMPLES_MAX};
use crate::tables::Metric;

const SIZE: (u32, u32) = (320, 130);
/// The same as `--first` and `--second` in the style sheet.
const COLORS: [RGBColor; 2] = [RGBColor(0x3b, 0x82, 0xf6), RGBColor(0x14, 0xb8, 0xa6)];
/// The time axis grows by this many samples at a time.
const WINDOW_STEP: usize = HISTORY_SAMPLES_MAX / 5;

pub(super) fn plot(metric: &Metric, feed: &Feed) -> Result<String, Box<dyn Error>> {
    // Coordinates are milliseconds before now, and whole units of the metric.
    let now = Instant::now();
    let window =
        feed.interval.as_millis() as i64 * feed.history.len().max(1).next_multiple_of(WINDOW_STEP) as i64;
    let mut series = Vec::new();
    for (_, get) in metric.series {
        let point =
            |(time, at): &(Instant, _)| (-((now - *time).as_millis() as i64), get(at).unwrap_or(0.0) as i64);
        series.push(feed.history.iter().map(point).filter(|(time, _)| *time >= -window).collect::<Vec<_>>());
    }
    let highest = series.iter().flatten().map(|(_, value)| *value).max().unwrap_or(0);
    let top = axis_top(highest, metric.is_binary);

    let mut svg = String::new();
    let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
    let times = (-window..0).with_key_points(vec![-window, -window / 2, 0]);
    let values = (0..top).with_key_points(if highest > 0 { vec![0, top / 2, top] } else { vec![0] });
    let mut chart = ChartBuilder::on(&area)
        .margin_top(8)
        .margin_right(14)
        .x_label_area_size(20)
        .y_label_area_size(68)
        .build_cartesian_2d(times, values)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .set_all_tick_mark_size(3)
        .x_label_formatter(&|time| if *time == 0 { "now".into() } else { format!("{} s", time / 1000) })
        .y_label_formatter(&|value| {
            if *value == 0 { "0".into() } else { (metric.format)(*value as f64).replace(".0", "") }
        })
        .draw()?;
    for (points, color) in series.into_iter().zip(COLORS) {
        chart.draw_series(AreaSeries::new(points, 0, color.mix(0.14)).border_style(color.stroke_width(2)))?;
    }
    area.present()?;
    drop((chart, area));
    Ok(svg)
}

/// Rounds up to a value whose half is a round number too.
fn axis_top(highest: i64, is_binary: bool) -> i64 {
    let highest = highest.unsigned_abs().clamp(2, 1 << 60);
    let decade = 10u64.pow(highest.ilog10());
    let decimal = [1, 2, 4, 6, 8, 10].map(|factor| factor * decade).into_iter().find(|top| *top >= highest);
    match decimal {
        Some(top) if !is_binary => top as i64,
        _ => highest.next_power_of_two() as i64,
    }
}
