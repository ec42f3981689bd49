//! The page and its part about the job or the cluster. `html!` escapes every value.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::chart;
use crate::feed::Feed;
use crate::job::{self, JobReport};
use crate::report::{NodeReport, Report};
use crate::tables::{self, Align, Cell, Look, Metric, Table, Tone};
use scifs_command::text::printable;

/// The number of shades in the traffic matrix, each of which has a class in the style sheet.
const HEAT_LEVELS: f64 = 5.0;
/// Less traffic than this, in bytes per second, is mostly heartbeats and never gets the darkest shade.
const HEAT_SCALE_MIN: f64 = (1 << 20) as f64;

pub(super) fn document(feed: &Feed) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "SciFS " (name(&feed.report)) }
                link rel="stylesheet" href="style.css";
                script src="script.js" defer {}
            }
            body data-interval=(feed.interval.as_millis()) {
                p #offline hidden { "scifs dashboard does not answer, so this page is out of date." }
                main .job[feed.report.job.is_some()] { div #cluster { (cluster(feed)) } div #files {} }
            }
        }
    }
}

fn name(report: &Report) -> String {
    report.job.as_ref().map_or_else(|| printable(&report.mountpoint), |job| format!("job {}", job.id))
}

pub(super) fn cluster(feed: &Feed) -> Markup {
    let (report, (condition, problems)) = (&*feed.report, feed.condition());
    let (label, tone) = tables::condition_label(report, condition);
    let facts = match &report.job {
        Some(job) => vec![format!("for {}", job::tables::age(job))],
        None => tables::facts(report).into(),
    };
    html! {
        header {
            h1 { "SciFS " span { (name(report)) } }
            strong #health .(class(tone)) { (label) }
            ul { @for fact in facts { li { (fact) } } }
        }
        @if !problems.is_empty() {
            ul #problems .(class(tone)) { @for problem in problems { li { (printable(&problem)) } } }
        }
        @if let Some(job) = &report.job { (hosts(job)) }
        @for metric in tables::metrics(report) { (chart_card(metric, feed)) }
        @if report.job.is_none() {
            (table_card("nodes", &tables::nodes(report)))
            (card("traffic", "Traffic between nodes", "from row to column", traffic(report)))
        }
        @for (id, table) in tables::files(report) { (table_card(id, &table)) }
    }
}

fn hosts(job: &JobReport) -> Markup {
    let (label, tone) = job::tables::gain_label(job);
    html! {
        section #gain {
            p { strong .(tone.map_or("", class)) { (label) } ": " (job.gain.reason) }
            code { (printable(&job.command)) }
        }
        (table_card("hosts", &job::tables::hosts(job)))
    }
}

pub(super) fn card(id: &str, title: &str, note: &str, body: Markup) -> Markup {
    html! { section id=(id) { h2 { (title) small { (note) } } div .scroll { (body) } } }
}

fn class(tone: Tone) -> &'static str {
    match tone {
        Tone::Good => "good",
        Tone::Warning => "warning",
        Tone::Bad => "bad",
    }
}

fn chart_card(metric: &Metric, feed: &Feed) -> Markup {
    html! {
        section .chart {
            h2 { (metric.title) }
            p {
                @for (label, value) in metric.values(&feed.report.plotted()) {
                    span { (value) small { (label) } }
                }
            }
            @match chart::plot(metric, feed) {
                Ok(svg) => (PreEscaped(svg)),
                Err(error) => { "cannot draw the chart: " (error) }
            }
        }
    }
}

fn table_card(id: &str, table: &Table) -> Markup {
    let body = html! {
        @if !table.rows.is_empty() {
            table {
                tr { @for (name, align) in table.columns { th .number[*align == Align::Right] { (name) } } }
                @for row in &table.rows {
                    tr {
                        @for (value, (_, align)) in row.iter().zip(table.columns) {
                            td .number[*align == Align::Right] { (cell(value)) }
                        }
                    }
                }
            }
        }
    };
    card(id, table.title, &table.note, body)
}

fn cell(Cell { text, look }: &Cell) -> Markup {
    html! {
        @match look {
            Look::Plain => (text),
            Look::State(tone) => span .state .(class(*tone)) { (text) },
            Look::Meter(share) | Look::Amount(share) => { progress value=(format!("{share:.3}")) {} (text) }
            Look::File(inode) => a href={ "?file=" (inode) } { (text) },
        }
    }
}

fn traffic(Report { nodes, .. }: &Report) -> Markup {
    let rates = nodes.iter().flat_map(|node| node.received_from.values().copied());
    let scale = rates.fold(HEAT_SCALE_MIN, f64::max);
    let name = |node: &NodeReport| printable(&node.info.name);
    html! {
        table {
            tr { th {} @for to in nodes { th { (name(to)) } } }
            @for from in nodes {
                tr {
                    th { (name(from)) }
                    @for to in nodes {
                        @if let Some(rate) = to.received_from.get(&from.info.number) {
                            td class={ "heat" ((rate / scale * HEAT_LEVELS).round() as u8) } {
                                (tables::bandwidth(*rate))
                            }
                        } @else {
                            td { "·" }
                        }
                    }
                }
            }
        }
    }
}
