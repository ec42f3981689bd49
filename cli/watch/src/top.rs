//! `scifs top`: shows a job or a whole cluster in a terminal.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use parking_lot::Mutex;
use ratatui::backend::TermionBackend;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Stylize};
use ratatui::termion::event::Key;
use ratatui::termion::input::TermRead;
use ratatui::termion::raw::IntoRawMode;
use ratatui::termion::screen::IntoAlternateScreen;
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Paragraph, Sparkline};
use ratatui::{Frame, Terminal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGWINCH};
use signal_hook::iterator::Signals;

use super::Target;
use super::feed::Feed;
use super::job;
use super::report::{Condition, Report, Sampler};
use super::tables::{self, Align, Look, Metric, Table, Tone};
use scifs_command::text::printable;
use scifs_command::{CliError, CommandError, print};
use scifs_control::exit::Exit;

/// Watch your job's hosts, or a cluster's nodes and locks
///
/// For a job, shows each host's busy CPUs, programs, memory and traffic, and whether the job gains from them.
/// This works on any of its hosts.
///
/// For a cluster, lists who holds and who waits for each flock, record lock and contended mutex, with node and
/// PID, and the processes whose mappings are on the slow path. Omits files that you cannot read.
///
/// A host that does not answer is shown as silent. The arrow keys scroll, and q quits.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: Target,
    /// Measure for one interval, print the result and exit (the default without a terminal)
    #[arg(long)]
    once: bool,
    /// Like --once, but print JSON
    #[arg(long)]
    json: bool,
}

/// The screen is redrawn this often even without a new sample, to show that it is out of date.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_ROWS: isize = 10;
const CHART_LINES: u16 = 4;
/// Smaller terminals get no charts.
const CHARTS_SCREEN_LINES_MIN: u16 = 24;
const METER_WIDTH: usize = 8;
/// Narrower terminals get percentages instead of meters, and fewer charts.
const WIDE_SCREEN_COLUMNS_MIN: u16 = 110;
/// The table of a job also needs room for the names of its programs.
const WIDE_JOB_COLUMNS_MIN: u16 = 130;
const NARROW_SCREEN_CHARTS: usize = 3;

#[derive(Debug, thiserror::Error)]
#[error("cannot use the terminal: {0}; try --once")]
struct TerminalError(io::Error);

impl CommandError for TerminalError {
    fn exit(&self) -> Exit {
        Exit::System
    }
}

enum Event {
    Redraw,
    Scroll(isize),
    Quit,
}

pub fn run(args: &Args) -> Result<(), CliError> {
    let subject = args.target.resolve("top")?;
    if args.once || args.json || !io::stdout().is_terminal() {
        let report = Sampler::new(subject).measure(args.target.interval)?;
        print(&match &report.job {
            Some(job) if args.json => json(job),
            None if args.json => json(&report),
            _ => text(&report),
        });
        return Ok(());
    }
    let (sender, events) = unbounded();
    let samples = sender.clone();
    let keys = sender.clone();
    let feed = Feed::start(subject, args.target.interval, move || _ = samples.send(Event::Redraw))?;
    let mut signals =
        Signals::new([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGWINCH]).map_err(CliError::Signals)?;
    let on_signal = |signal| if signal == SIGWINCH { Event::Redraw } else { Event::Quit };
    std::thread::spawn(move || signals.forever().try_for_each(|signal| sender.send(on_signal(signal))));
    std::thread::spawn(move || {
        io::stdin().keys().map_while(Result::ok).filter_map(on_key).try_for_each(|event| keys.send(event))
    });
    Ok(display(&feed, &events).map_err(TerminalError)?)
}

fn on_key(key: Key) -> Option<Event> {
    Some(match key {
        Key::Char('q') | Key::Ctrl('c') | Key::Esc => Event::Quit,
        Key::Down | Key::Char('j') => Event::Scroll(1),
        Key::Up | Key::Char('k') => Event::Scroll(-1),
        Key::PageDown | Key::Char(' ') => Event::Scroll(PAGE_ROWS),
        Key::PageUp => Event::Scroll(-PAGE_ROWS),
        _ => return None,
    })
}

/// Draws until the user quits. Dropping the terminal restores its mode, its contents and its cursor.
fn display(feed: &Mutex<Feed>, events: &Receiver<Event>) -> io::Result<()> {
    let screen = io::stdout().into_raw_mode()?.into_alternate_screen()?;
    let mut terminal = Terminal::new(TermionBackend::new(screen))?;
    let mut scroll = 0;
    loop {
        let feed = feed.lock().clone();
        terminal.draw(|frame| scroll = draw(frame, &feed, scroll))?;
        match events.recv_timeout(REDRAW_INTERVAL) {
            Ok(Event::Quit) => return Ok(()),
            Ok(Event::Scroll(rows)) => scroll = scroll.saturating_add_signed(rows),
            Ok(Event::Redraw) | Err(_) => {}
        }
    }
}

/// Draws the screen, with the tables that do not fit scrolled. Returns how far they could scroll.
fn draw(frame: &mut Frame<'_>, feed: &Feed, scroll: usize) -> usize {
    let (screen, (condition, problems)) = (frame.area(), feed.condition());
    let headline = headline(&feed.report, condition, &problems);
    let chart_lines = if screen.height >= CHARTS_SCREEN_LINES_MIN { CHART_LINES + 1 } else { 0 };
    let [top, body] =
        Layout::vertical([Constraint::Length(headline.len() as u16), Constraint::Fill(1)]).areas(screen);
    frame.render_widget(Paragraph::new(headline), top);
    let tables = all_tables(&feed.report);
    let (charts, rest);
    if feed.report.job.is_some() {
        // The hosts come first. Each table has a title and a header.
        let table_lines = tables.iter().map(|table| table.rows.len() as u16 + 2).sum::<u16>();
        let heights = [table_lines.min(body.height.saturating_sub(chart_lines)), chart_lines];
        [rest, charts] = Layout::vertical(heights.map(Constraint::Length)).areas(body);
    } else {
        [charts, rest] = Layout::vertical([Constraint::Length(chart_lines), Constraint::Fill(1)]).areas(body);
    }
    let wide_columns = if feed.report.job.is_some() { WIDE_JOB_COLUMNS_MIN } else { WIDE_SCREEN_COLUMNS_MIN };
    let is_wide = screen.width >= wide_columns;
    let metrics = tables::metrics(&feed.report);
    let shown = if is_wide { metrics.len() } else { NARROW_SCREEN_CHARTS };
    let areas = Layout::horizontal(vec![Constraint::Fill(1); shown]).spacing(2).split(charts);
    for (metric, area) in metrics.iter().zip(areas.iter()) {
        draw_chart(frame, *area, metric, feed);
    }
    draw_tables(frame, rest, &tables, is_wide, scroll)
}

fn draw_tables(
    frame: &mut Frame<'_>,
    mut rest: Rect,
    tables: &[Table],
    is_wide: bool,
    scroll: usize,
) -> usize {
    let lines: Vec<_> = tables.iter().map(|table| table_lines(table, is_wide)).collect();
    // Each table has a title. The tallest ones give up lines until all fit.
    let needed = |limit: usize| lines.iter().map(|lines| limit.min(lines.len() + 1)).sum::<usize>();
    let limit = (0..=rest.height.into()).rfind(|limit| needed(*limit) <= rest.height.into()).unwrap_or(0);
    let mut scrolled = 0;
    for (table, mut lines) in tables.iter().zip(lines) {
        let height = limit.min(lines.len() + 1);
        let overflow = (lines.len() + 1 - height).min(table.rows.len());
        let skipped = scroll.min(overflow);
        scrolled = scrolled.max(skipped);
        lines.drain(lines.len().min(1)..lines.len().min(1 + skipped));
        let mut block = titled(title(table));
        if overflow > 0 {
            block = block.title(Line::from(format!(" ↑{skipped} ↓{} ", overflow - skipped)).right_aligned());
        }
        let area;
        [area, rest] = Layout::vertical([Constraint::Length(height as u16), Constraint::Fill(1)]).areas(rest);
        frame.render_widget(Paragraph::new(lines).block(block), area);
    }
    scrolled
}

fn titled(title: Line<'_>) -> Block<'_> {
    Block::new().borders(Borders::TOP).border_style(Color::DarkGray).title_style(Color::Reset).title(title)
}

fn draw_chart(frame: &mut Frame<'_>, area: Rect, metric: &Metric, feed: &Feed) {
    let block = titled(format!("{} ", metric.title).bold().into());
    let [values, plot] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(block.inner(area));
    frame.render_widget(block, area);
    frame.render_widget(Line::from(latest(metric, &feed.report)), values);
    let recent = feed.history.iter().skip(feed.history.len().saturating_sub(plot.width.into()));
    let data: Vec<_> = recent.map(|(_, at)| metric.series[0].1(at).unwrap_or(0.0) as u64).collect();
    frame.render_widget(Sparkline::default().data(data).cyan(), plot);
}

fn latest(metric: &Metric, report: &Report) -> String {
    let total = report.plotted();
    let values = metric.values(&total).map(|(label, value)| format!("{label} {value}"));
    values.collect::<Vec<_>>().join(", ").trim_start().into()
}

fn color(tone: Tone) -> Color {
    match tone {
        Tone::Good => Color::Green,
        Tone::Warning => Color::Yellow,
        Tone::Bad => Color::Red,
    }
}

fn headline(report: &Report, condition: Condition, problems: &[String]) -> Vec<Line<'static>> {
    let (label, tone) = tables::condition_label(report, condition);
    let summary = match &report.job {
        Some(job) => format!(" job {} ({}): {}", job.id, job::tables::age(job), printable(&job.command)),
        None => format!(" {}: {}", printable(&report.mountpoint), tables::facts(report).join(", ")),
    };
    let mut lines = vec![Line::from(vec![label.fg(color(tone)).bold(), summary.into()])];
    lines.extend(problems.iter().map(|problem| format!("  {}", printable(problem)).fg(color(tone)).into()));
    if let Some(job) = &report.job {
        let (label, tone) = job::tables::gain_label(job);
        let label = label.fg(tone.map_or(Color::Reset, color)).bold();
        lines.push(Line::from(vec![label, format!(": {}", job.gain.reason).into()]));
    }
    lines
}

fn all_tables(report: &Report) -> Vec<Table> {
    let first = report.job.as_ref().map_or_else(|| tables::nodes(report), job::tables::hosts);
    std::iter::once(first).chain(tables::files(report).into_iter().map(|(_, table)| table)).collect()
}

fn title(table: &Table) -> Line<'static> {
    let note = if table.note.is_empty() { " ".into() } else { format!(" ({}) ", table.note) };
    Line::from(vec![table.title.bold(), note.into()])
}

/// Formats the header and the rows of a table in aligned columns, or nothing if it is empty.
fn table_lines(table: &Table, is_wide: bool) -> Vec<Line<'static>> {
    let span = |cell: &tables::Cell| match cell.look {
        Look::State(tone) => cell.text.clone().fg(color(tone)),
        Look::Meter(share) | Look::Amount(share) if is_wide => {
            let filled = "█".repeat((share.min(1.0) * METER_WIDTH as f64).round() as usize);
            format!("{filled:░<METER_WIDTH$} {}", cell.text).into()
        }
        Look::Meter(share) => format!("{:.0}%", share * 100.0).into(),
        Look::Amount(_) => cell.text.split(" of ").next().unwrap_or_default().to_owned().into(),
        Look::Plain | Look::File(_) => cell.text.clone().into(),
    };
    let header = table.columns.iter().map(|(name, _)| name.to_uppercase().cyan()).collect();
    let mut rows: Vec<Vec<Span<'_>>> = Vec::from_iter((!table.rows.is_empty()).then_some(header));
    rows.extend(table.rows.iter().map(|row| row.iter().map(span).collect()));
    for (column, (_, align)) in table.columns.iter().enumerate() {
        let width = rows.iter().map(|row| row[column].width()).max().unwrap_or(0);
        for span in rows.iter_mut().map(|row| &mut row[column]) {
            let text = &span.content;
            let padding = " ".repeat(width - span.width());
            let gap = if is_wide { "  " } else { " " };
            span.content = match align {
                Align::Left => format!("{text}{padding}{gap}").into(),
                Align::Right => format!("{padding}{text}{gap}").into(),
            };
        }
    }
    rows.into_iter().map(Line::from).collect()
}

pub(crate) fn text(report: &Report) -> String {
    let (condition, problems) = report.condition();
    let mut lines = headline(report, condition, &problems);
    if report.job.is_none() {
        let total = |metric: &Metric| format!("{}: {}", metric.title, latest(metric, report)).into();
        lines.extend(tables::metrics(report).iter().map(total));
    }
    let mut text = plain_text(&lines);
    for table in all_tables(report) {
        text += &table_text(&table);
    }
    text
}

/// Formats a table after an empty line.
pub(crate) fn table_text(table: &Table) -> String {
    let mut lines = vec![Line::default(), title(table)];
    lines.extend(table_lines(table, true));
    plain_text(&lines)
}

fn plain_text(lines: &[Line<'_>]) -> String {
    lines.iter().map(|line| format!("{}\n", line.to_string().trim_end())).collect()
}

pub(crate) fn json(report: &impl serde::Serialize) -> String {
    // JSON need not escape the control characters beyond ASCII, but terminals obey them.
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(c)),
        _ => c.into(),
    };
    format!("{:#}", serde_json::json!(report)).chars().map(escape).collect()
}
