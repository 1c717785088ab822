//! `seawall-bench plots`: draws ratios, latency distributions and throughput over time as SVG, and collects the plots
//! in an HTML page.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::Context;
use plotters::prelude::*;
use seawall_bench::results::{Case, Series, THROUGHPUT};
use seawall_bench::saved::{self, ClusterLine};
use seawall_bench::stats::Estimate;
use seawall_bench::workload::{APPENDS, Workload};

use crate::compare::{file, report};
use crate::engines::{ENGINES, GROWING, RAW};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A file written by `compare --keep`.
    results: PathBuf,
    /// A file written by `seawall-bench-cluster --keep`.
    #[arg(long)]
    clusters: Option<PathBuf>,
    /// Directory for the plots and for `index.html`, which embeds every plot in it.
    #[arg(short, long, default_value = ".")]
    output: PathBuf,
}

const WIDTH: u32 = 900;
const ROW: u32 = 20;
const MARGIN: u32 = 60;
const TICKS: [f64; 10] = [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0];
/// The width and height that a label needs for itself.
const LABEL: (i32, i32) = (100, 12);
/// Engines that are not listed are drawn in grey.
const COLORS: &[(&str, RGBColor)] = &[
    ("seawall", RGBColor(0xc0, 0x1f, 0x2e)),
    (RAW, RGBColor(0x20, 0x20, 0x20)),
    (GROWING, BLACK),
    ("raft-engine", RGBColor(0x1f, 0x77, 0xb4)),
    ("raft-engine-tuned", RGBColor(0x0b, 0x3a, 0x66)),
    ("okaywal", RGBColor(0xe6, 0x7e, 0x22)),
    ("fjall", RGBColor(0x2c, 0x8c, 0x3c)),
    ("sqlite", RGBColor(0x8e, 0x44, 0xad)),
    ("lmdb", RGBColor(0x8b, 0x5a, 0x2b)),
    ("rocksdb", RGBColor(0x17, 0x9e, 0xa8)),
];
const GREY: RGBColor = RGBColor(0x90, 0x90, 0x90);

fn color(engine: &str) -> RGBColor {
    COLORS.iter().find(|(name, _)| *name == engine).map_or(GREY, |(_, color)| *color)
}

impl Args {
    pub(crate) fn run(&self) -> anyhow::Result<()> {
        let results = file::read(&self.results)?;
        std::fs::create_dir_all(&self.output)
            .with_context(|| format!("creating {}", self.output.display()))?;
        report::rows(&results).context("these are not results of `compare`")?;
        let mut drawn = vec![self.output.join("ratios.svg")];
        std::fs::write(&drawn[0], ratios(&of_engines(&results), 0.01..2.0)?)?;
        for workload in APPENDS {
            let curves = curves(&results, workload);
            if !curves.is_empty() {
                let path = self.output.join(format!("latency-{}.svg", workload.name));
                latencies(&path, workload, &curves)
                    .map_err(|e| anyhow::anyhow!("drawing {}: {e}", path.display()))?;
                drawn.push(path);
            }
        }
        if let Some(clusters) = &self.clusters {
            let path = self.output.join("clusters.svg");
            std::fs::write(
                &path,
                ratios(&of_clusters(&saved::read::<Vec<_>>(clusters, "the cluster benchmark")?), 0.1..5.0)?,
            )?;
            drawn.push(path);
        }
        drawn.push(page(&self.output, &results)?);
        drawn.iter().for_each(|path| eprintln!("{}", path.display()));
        Ok(())
    }
}

type Drawn = Result<(), Box<dyn std::error::Error>>;

/// What the plots of the page show, by the start of their files' names.
const SECTIONS: [(&str, &str); 5] = [
    ("clusters", "Three nodes: seawall as a ratio to each other store"),
    ("ratios", "Append throughput, as a ratio to the raw baseline"),
    ("latency", "Append latency"),
    ("sustained", "Sustained writes"),
    ("snapshots", "Snapshot transfer"),
];

/// Writes an HTML page that embeds every plot in `dir`, and returns its path.
fn page(dir: &Path, results: &[Case]) -> anyhow::Result<PathBuf> {
    let mut names =
        std::fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<anyhow::Result<Vec<_>>>()?;
    names.sort();
    let escaped = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><title>seawall benchmarks</title>\
         <style>body{{font:16px sans-serif;max-width:{WIDTH}px;margin:2em auto}}svg{{max-width:100%;height:auto}}</style>\
         <h1>seawall benchmarks</h1><p>Bars are 95 % intervals. docs/benchmarks.md describes the method.\n\
         Appends were measured on {}.\n",
        escaped(&results[0].environment.to_string()),
    );
    for (start, title) in SECTIONS {
        let own = names
            .iter()
            .filter_map(|name| name.to_str())
            .filter(|n| n.starts_with(start) && n.ends_with(".svg"));
        let plots = own.map(|name| std::fs::read_to_string(dir.join(name))).collect::<Result<String, _>>()?;
        if !plots.is_empty() {
            page += &format!("<h2>{title}</h2>\n{plots}");
        }
    }
    page += "<ul>";
    page.extend(report::engines(results).iter().map(|engine| format!("<li>{}\n", escaped(engine))));
    let path = dir.join("index.html");
    std::fs::write(&path, page + "</ul>\n").with_context(|| format!("writing {}", path.display()))?;
    Ok(path)
}

/// A title, and under it names with their ratios.
type Panel = (String, Vec<(String, Estimate)>);

/// A panel for each workload, a line for each engine, the best first.
fn of_engines(cases: &[Case]) -> Vec<Panel> {
    let panel = |case: &Case| {
        let engines = case
            .series
            .iter()
            .map(|series| &series.engine)
            .filter(|e| *e != RAW && report::is_synced(cases, e));
        let mut own: Vec<_> =
            engines.filter_map(|e| Some((e.clone(), case.ratio([e, RAW], THROUGHPUT)?))).collect();
        own.sort_by(|(_, a), (_, b)| b.median.total_cmp(&a.median));
        (case.title.clone(), own)
    };
    cases.iter().map(panel).collect()
}

/// The first engine's figure as a ratio to each other's, labelled with the workload and that engine.
pub(crate) fn against_peers(case: &Case, figure: &str) -> Vec<(String, Estimate)> {
    let line = |peer: &Series| {
        Some((format!("{}: {}", case.title, peer.engine), case.series[0].ratio(peer, figure)?))
    };
    case.series.iter().skip(1).filter_map(line).collect()
}

/// A panel for each load and other store.
fn of_clusters(lines: &[ClusterLine]) -> Vec<Panel> {
    let panel = |ClusterLine { framework, clients, store, version, ratios, .. }: &ClusterLine| {
        let names = ["throughput", "p50 latency", "p99 latency"].map(str::to_owned);
        (
            format!("{framework}, clients: {clients}, relative to {store} {version}"),
            names.into_iter().zip(*ratios).collect(),
        )
    };
    lines.iter().filter(|line| line.store != "seawall").map(panel).collect()
}

/// Returns an SVG image. Ratios outside of the range are drawn at its edge.
pub(crate) fn ratios(panels: &[Panel], range: Range<f64>) -> anyhow::Result<String> {
    let height = |rows: &[_]| u32::try_from(rows.len()).expect("a small number") * ROW + MARGIN + 10;
    let all: u32 = panels.iter().map(|(_, rows)| height(rows)).sum();
    let longest = panels.iter().flat_map(|(_, rows)| rows).map(|(name, _)| name.len()).max().unwrap_or(0);
    let ticks: Vec<_> = TICKS.into_iter().filter(|tick| (range.start..=range.end).contains(tick)).collect();
    let mut image = String::new();
    let root = SVGBackend::with_string(&mut image, (WIDTH, all)).into_drawing_area();
    root.fill(&WHITE)?;
    let mut rest = root.clone();
    for (title, rows) in panels.iter().filter(|(_, rows)| !rows.is_empty()) {
        let (panel, below) = rest.split_vertically(height(rows));
        rest = below;
        panel.titled(title, ("sans-serif", 15))?;
        let lines = i32::try_from(rows.len())?;
        let mut chart = ChartBuilder::on(&panel)
            .margin_top(24)
            .margin_right(40)
            .x_label_area_size(22)
            .y_label_area_size(20 + 6 * u32::try_from(longest)?)
            .build_cartesian_2d(
                range.clone().log_scale().with_key_points(ticks.clone()),
                (0..lines - 1).into_segmented(),
            )?;
        let name = |at: &SegmentValue<i32>| match at {
            SegmentValue::CenterOf(n) => rows
                .get(usize::try_from(lines - 1 - n).unwrap_or(usize::MAX))
                .map_or(String::new(), |(name, _)| name.clone()),
            _ => String::new(),
        };
        chart
            .configure_mesh()
            .disable_y_mesh()
            .light_line_style(TRANSPARENT)
            .bold_line_style(RGBColor(0xe0, 0xe0, 0xe0))
            .x_labels(9)
            .x_label_formatter(&|ratio| format!("{ratio}"))
            .y_labels(rows.len())
            .y_label_formatter(&name)
            .label_style(("sans-serif", 12))
            .draw()?;
        let within = |ratio: f64| ratio.clamp(range.start, range.end);
        let top = SegmentValue::Last;
        chart.draw_series([PathElement::new(
            vec![(1.0, SegmentValue::Exact(0)), (1.0, top)],
            BLACK.mix(0.5),
        )])?;
        for (n, (name, ratio)) in (0..).zip(rows.iter()) {
            let at = SegmentValue::CenterOf(lines - 1 - n);
            let ends = [ratio.low, ratio.high].map(|ratio| (within(ratio), at.clone()));
            let style = color(name.rsplit(": ").next().unwrap_or(name));
            chart.draw_series([PathElement::new(ends.to_vec(), style.stroke_width(2))])?;
            chart.draw_series([Circle::new((within(ratio.median), at), 4, style.filled())])?;
            let text = format!("{:.2}", ratio.median);
            let right = (within(ratio.high) * 1.03, SegmentValue::CenterOf(lines - 1 - n));
            chart.draw_series([EmptyElement::at(right) + Text::new(text, (4, -6), ("sans-serif", 11))])?;
        }
    }
    root.present()?;
    drop((root, rest));
    Ok(image)
}

/// A workload, and a figure for each engine.
pub(crate) struct BarGroup {
    pub(crate) title: String,
    pub(crate) bars: Vec<(String, f64)>,
}

/// Returns an SVG image. Each group has its own scale, and each bar is labelled with its figure.
pub(crate) fn bars(caption: &str, groups: &[BarGroup]) -> anyhow::Result<String> {
    const LEFT: i32 = 200;
    const LONGEST: f64 = 340.0;
    const PITCH: i32 = 20;
    const GAP: i32 = 14;
    let lines = i32::try_from(groups.iter().map(|group| group.bars.len()).sum::<usize>())?;
    let height = 2 * PITCH + lines * PITCH + i32::try_from(groups.len())? * GAP;
    let mut image = String::new();
    let root = SVGBackend::with_string(&mut image, (740, u32::try_from(height)?)).into_drawing_area();
    root.fill(&WHITE)?;
    root.draw(&Text::new(caption, (12, 10), ("sans-serif", 18)))?;
    let mut top = 2 * PITCH;
    for BarGroup { title, bars } in groups {
        root.draw(&Text::new(title.as_str(), (12, top + PITCH / 2 + 3), ("sans-serif", 16)))?;
        let largest = bars.iter().map(|(_, figure)| *figure).fold(1.0, f64::max);
        for (engine, figure) in bars {
            let right = LEFT + (LONGEST * figure / largest) as i32;
            let fill = if engine == "seawall" { color(engine) } else { GREY };
            root.draw(&Rectangle::new([(LEFT, top), (right, top + PITCH - 3)], fill.filled()))?;
            root.draw(&Text::new(
                format!("{figure:.0}  {engine}"),
                (right + 6, top + 3),
                ("sans-serif", 16),
            ))?;
            top += PITCH;
        }
        top += GAP;
    }
    root.present()?;
    drop(root);
    Ok(image)
}

/// For each engine, points `(n, latency)`: one in `n` acknowledgements took longer than `latency` microseconds.
type Curves = BTreeMap<usize, (&'static str, Vec<(f64, f64)>)>;

fn curves(results: &[Case], workload: &Workload) -> Curves {
    let mut curves = Curves::new();
    for record in results.iter().filter(|case| case.name == workload.name).flat_map(|case| &case.series) {
        let Some(at) = ENGINES.iter().position(|e| e.name == record.engine) else { continue };
        let Some(all) = &record.latencies else { continue };
        let count = all.count() as f64;
        let mut curve = Vec::new();
        let mut of = 2.0;
        while of <= count {
            curve.push((of, all.quantile_us(1.0 - 1.0 / of)));
            of *= 1.25;
        }
        curve.push((count.max(2.0), all.max_us()));
        curves.insert(at, (ENGINES[at].name, curve));
    }
    curves
}

fn latencies(path: &Path, workload: &Workload, curves: &Curves) -> Drawn {
    let root = SVGBackend::new(path, (WIDTH, 520)).into_drawing_area();
    root.fill(&WHITE)?;
    let points = || curves.values().flat_map(|(_, curve)| curve);
    let most = points().map(|(of, _)| *of).fold(10.0, f64::max);
    let least_us = points().map(|(_, us)| *us).fold(f64::INFINITY, f64::min);
    let most_us = points().map(|(_, us)| *us).fold(1.0, f64::max);
    let mut chart = ChartBuilder::on(&root)
        .caption(format!("{}: {}", workload.label, workload.what), ("sans-serif", 16))
        .margin(12)
        .margin_right(110)
        .x_label_area_size(38)
        .y_label_area_size(64)
        .build_cartesian_2d((2.0..most).log_scale(), (least_us * 0.9..most_us * 1.1).log_scale())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .bold_line_style(RGBColor(0xe8, 0xe8, 0xe8))
        .x_desc("1 in N acknowledgements took longer (2: median, 100: p99, 1000: p99.9)")
        .y_desc("microseconds")
        .x_label_formatter(&|of| format!("{of:.0}"))
        .y_label_formatter(&|us| format!("{us:.0}"))
        .label_style(("sans-serif", 12))
        .draw()?;
    for (name, curve) in curves.values() {
        let style = color(name).stroke_width(if *name == "seawall" { 3 } else { 1 });
        chart.draw_series(LineSeries::new(curve.iter().copied(), style))?;
    }
    let mut ends: Vec<(&str, (f64, f64))> =
        curves.values().filter_map(|(name, curve)| Some((*name, *curve.last()?))).collect();
    ends.sort_by(|(_, (_, a)), (_, (_, b))| b.total_cmp(a));
    let mut labels: Vec<(i32, i32)> = Vec::new();
    for (name, end) in ends {
        let (x, y) = chart.backend_coord(&end);
        let covered =
            |at: i32| labels.iter().any(|(l, t)| (l - x).abs() < LABEL.0 && (t - at).abs() < LABEL.1);
        let down = (0..).find(|down| !covered(y + down)).expect("there are few labels");
        labels.push((x, y + down));
        let label = Text::new(name, (5, down - 6), ("sans-serif", 12).into_font().color(&color(name)));
        chart.draw_series([EmptyElement::at(end) + label])?;
    }
    Ok(root.present()?)
}

/// Throughput over time, as `(seconds, MiB/s)`.
pub(crate) type Course = Vec<(f64, f64)>;

/// A panel for each title, and in it a line for each engine.
pub(crate) fn courses(path: &Path, panels: &[(String, Vec<(&str, Course)>)]) -> Drawn {
    let root = SVGBackend::new(path, (WIDTH, 260 * u32::try_from(panels.len())?)).into_drawing_area();
    root.fill(&WHITE)?;
    for (panel, (title, lines)) in root.split_evenly((panels.len(), 1)).iter().zip(panels) {
        let points = lines.iter().flat_map(|(_, course)| course);
        let (end, top) = points.fold((0.0, 0.0), |(end, top), (at, speed)| (at.max(end), speed.max(top)));
        let mut chart = ChartBuilder::on(panel)
            .caption(title, ("sans-serif", 16))
            .margin(8)
            .x_label_area_size(34)
            .y_label_area_size(60)
            .build_cartesian_2d(0.0..end * 1.2, 0.0..top * 1.05)?;
        chart
            .configure_mesh()
            .light_line_style(TRANSPARENT)
            .y_labels(5)
            .x_desc("seconds")
            .y_desc("MiB/s")
            .draw()?;
        for (name, course) in lines {
            let style = color(name).stroke_width(if *name == "seawall" { 3 } else { 1 });
            let line = chart.draw_series(LineSeries::new(course.iter().copied(), style))?;
            line.label(*name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        chart.configure_series_labels().background_style(WHITE).draw()?;
    }
    Ok(root.present()?)
}
