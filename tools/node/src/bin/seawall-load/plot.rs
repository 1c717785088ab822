//! Plots goodput and memory against the number of clients.

use std::path::Path;

use plotters::prelude::*;

pub(crate) struct Point {
    pub(crate) clients: f64,
    pub(crate) goodput: f64,
    pub(crate) memory_mib: f64,
}

pub(crate) fn write(path: &Path, points: &[Point]) -> anyhow::Result<()> {
    let page = SVGBackend::new(path, (860, 300)).into_drawing_area();
    page.fill(&WHITE)?;
    let most = points.last().map_or(2.0, |point| point.clients);
    let values =
        |of: fn(&Point) -> f64| points.iter().map(|point| (point.clients, of(point))).collect::<Vec<_>>();
    let panels = [
        ("Goodput, puts/s", values(|it| it.goodput)),
        ("Leader's peak memory, MiB", values(|it| it.memory_mib)),
    ];
    for (area, (title, values)) in page.split_evenly((1, 2)).iter().zip(panels) {
        let top = 1.1 * values.iter().map(|(_, value)| *value).fold(1.0, f64::max);
        let mut chart = ChartBuilder::on(area)
            .caption(title, ("sans-serif", 18))
            .margin(16)
            .x_label_area_size(40)
            .y_label_area_size(50)
            .build_cartesian_2d((1.0..most).log_scale(), 0.0..top)?;
        let whole = |value: &f64| format!("{value:.0}");
        let mut mesh = chart.configure_mesh();
        mesh.x_desc("Clients")
            .x_label_formatter(&whole)
            .y_label_formatter(&whole)
            .y_labels(6)
            .max_light_lines(0)
            .draw()?;
        chart.draw_series(LineSeries::new(values, BLUE.stroke_width(2)).point_size(3))?;
    }
    Ok(page.present()?)
}
