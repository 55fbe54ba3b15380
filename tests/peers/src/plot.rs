//! Plots delivery latency against throughput, as SVG.

use crate::sample::{OFFERED_RATE, P50, P99, Sample, THROUGHPUT, group_by, spread};
use anyhow::{Context, Result};
use plotters::prelude::*;

/// The palette of Okabe and Ito, which readers with colour blindness can tell apart.
const COLOURS: [RGBColor; 5] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
];

pub fn render(samples: &[Sample]) -> Result<String> {
    let samples = Vec::from_iter(samples.iter().filter(|it| it.metrics.contains_key(OFFERED_RATE)));
    let spread_of = |samples: &[&Sample], name| {
        let values = samples.iter().filter_map(|it| it.metrics.get(name).copied());
        spread(values.filter(|it| *it > 0.0))
            .context("the file has no samples of `peerbench delivery`")
    };
    let axis = |low, high| {
        anyhow::Ok(
            (spread_of(&samples, low)?[0] / 1.5..spread_of(&samples, high)?[2] * 1.5).log_scale(),
        )
    };
    let mut svg = String::new();
    let canvas = SVGBackend::with_string(&mut svg, (900, 380)).into_drawing_area();
    canvas.fill(&WHITE)?;
    for (panel, (title, latency)) in
        canvas.split_evenly((1, 2)).iter().zip([("Median", P50), ("99th percentile", P99)])
    {
        let mut chart = ChartBuilder::on(panel)
            .caption(title, ("sans-serif", 20))
            .margin(12)
            .x_label_area_size(45)
            .y_label_area_size(65)
            .build_cartesian_2d(axis(THROUGHPUT, THROUGHPUT)?, axis(P50, P99)?)?;
        let label = |value: &f64| ((value * 1e3).round() / 1e3).to_string();
        chart
            .configure_mesh()
            .label_style(("sans-serif", 15))
            .x_desc("messages delivered a second")
            .y_desc("milliseconds from send to consumer")
            .x_label_formatter(&label)
            .y_label_formatter(&label)
            .draw()?;
        let systems = group_by(samples.iter().copied(), |it| &it.system);
        for (of_system, colour) in systems.into_iter().zip(COLOURS.iter().cycle()) {
            let (name, style, mut points) =
                (&of_system[0].system, colour.filled().stroke_width(2), Vec::new());
            for passes in group_by(of_system, |it| &it.load) {
                points.push((spread_of(&passes, THROUGHPUT)?[1], spread_of(&passes, latency)?[1]));
            }
            let series = chart.draw_series(LineSeries::new(points, style).point_size(3))?;
            series.label(name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        let mut legend = chart.configure_series_labels();
        legend.position(SeriesLabelPosition::UpperLeft).label_font(("sans-serif", 15)).draw()?;
    }
    canvas.present()?;
    drop(canvas);
    Ok(svg)
}
