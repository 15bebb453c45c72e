//! `federation status --watch`. One task reads from the site and another handles the keys, so the
//! view responds while the site does not.

use std::pin::pin;

use federation_client::documents::job::{name, state_text, with_numbers};
use federation_client::jobs::logs::{self, LogWriter, Selection, Sink};
use federation_client::jobs::show::select;
use federation_client::{Client, ClientError, ClientResult};
use federation_terminal::app::{App, shutdown_signal};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::TerminalSize;
use federation_terminal::table::wrapped;
use parking_lot::Mutex;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;
use ratatui::{DefaultTerminal, Frame};
use specs::id::JobId;
use specs::unit::Millis;
use tokio::sync::{Notify, mpsc};

use super::report::Report;
use super::screen::{Screen, cut};

const REFRESH_INTERVAL: Millis = Millis(1_000);
/// The lines of each stream that can be scrolled.
const LOG_LINES: u32 = 1_000;
/// A progress bar can fill megabytes without ending its line.
const LOG_BYTES_MAX: usize = 1 << 20;
const PAGE_ROWS: isize = 10;

struct View {
    report: Report,
    /// The position in `report.jobs`.
    selected: usize,
    log: Option<OpenLog>,
    /// Why the last refresh has failed.
    failure: Option<String>,
}

struct OpenLog {
    job: JobId,
    title: String,
    text: String,
    /// The rows below the screen. At zero, the view follows the output.
    scrolled: usize,
}

/// Wakes one task when the other has changed the view.
#[derive(Default)]
struct Wakers {
    redraw: Notify,
    refresh: Notify,
}

pub(super) async fn run(app: &App, report: Report) -> Outcome<()> {
    // A client without an observer prints no notes onto the screen.
    let mut client = Client::new(app.env(), app.target()?)?;
    let stopped = pin!(shutdown_signal(app, || {})?);
    let view = Mutex::new(View { report, selected: 0, log: None, failure: None });
    let wakers = Wakers::default();
    let mut terminal = ratatui::try_init()?;
    let outcome = tokio::select! {
        () = stopped => Ok(()),
        () = Box::pin(keep_current(&mut client, &view, &wakers)) => Ok(()),
        outcome = interact(&mut terminal, &view, &wakers) => outcome,
    };
    ratatui::try_restore().map_err(Failure::from).and(outcome)
}

async fn interact(
    terminal: &mut DefaultTerminal,
    view: &Mutex<View>,
    wakers: &Wakers,
) -> Outcome<()> {
    let (sender, mut events) = mpsc::channel(16);
    std::thread::Builder::new()
        .name("keys".into())
        .spawn(move || while event::read().is_ok_and(|it| sender.blocking_send(it).is_ok()) {})?;
    loop {
        terminal.draw(|frame| view.lock().draw(frame))?;
        let event = tokio::select! {
            () = wakers.redraw.notified() => continue,
            event = events.recv() => event,
        };
        match event {
            Some(Event::Key(key)) if !view.lock().handle_key(key, wakers) => return Ok(()),
            Some(_) => {}
            None => return Ok(()),
        }
    }
}

async fn keep_current(client: &mut Client, view: &Mutex<View>, wakers: &Wakers) {
    loop {
        let failure = refresh(client, view).await.err();
        view.lock().failure = failure.map(|failure| failure.message().to_owned());
        wakers.redraw.notify_one();
        tokio::select! {
            () = client.env().sleep(REFRESH_INTERVAL) => {}
            () = wakers.refresh.notified() => {}
        }
    }
}

async fn refresh(client: &mut Client, view: &Mutex<View>) -> ClientResult<()> {
    let Some(id) = view.lock().log.as_ref().map(|log| log.job) else {
        let report = Report::read(client).await?;
        view.lock().replace(report);
        return Ok(());
    };
    let Some(job) = select(client, &id.to_string()).await?.pop() else { return Ok(()) };
    let mut tail = LogTail::default();
    let selection = Selection { tail: Some(LOG_LINES), ..Selection::FIRST };
    let read = logs::read(client, &mut tail, &job, selection, None).await;
    if let Some(log) = view.lock().log.as_mut().filter(|log| log.job == id) {
        let because = if job.reason.is_empty() { "" } else { ": " };
        let reason = with_numbers(&job.reason, &job);
        log.title = format!("{} is {}{because}{reason}", name(&job), state_text(&job));
        if read.is_ok() {
            log.text = String::from_utf8_lossy(&tail.0).into_owned();
        }
    }
    read
}

#[derive(Default)]
struct LogTail(Vec<u8>);

impl LogWriter for LogTail {
    type Error = ClientError;

    async fn write(&mut self, _sink: Sink, data: Vec<u8>) -> ClientResult<()> {
        self.0.extend(data);
        self.0.drain(..self.0.len().saturating_sub(LOG_BYTES_MAX));
        Ok(())
    }
}

impl View {
    /// The selection stays on its job when rows move.
    fn replace(&mut self, report: Report) {
        let chosen = self.report.jobs.get(self.selected).map(|row| row.position);
        self.selected =
            report.jobs.iter().position(|row| Some(row.position) == chosen).unwrap_or(0);
        self.report = report;
    }

    /// Returns false if the key ends the view.
    fn handle_key(&mut self, key: KeyEvent, wakers: &Wakers) -> bool {
        let code = key.code;
        let is_back = [KeyCode::Esc, KeyCode::Left, KeyCode::Char('q')].contains(&code);
        if code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) {
            return false;
        }
        match &mut self.log {
            Some(_) if is_back => self.log = None,
            Some(log) => {
                log.scrolled = log.scrolled.saturating_add_signed(-rows_down(code));
                return true;
            }
            None if is_back => return code == KeyCode::Left,
            None if [KeyCode::Enter, KeyCode::Right].contains(&code) => {
                self.log = self.report.jobs.get(self.selected).map(|row| OpenLog {
                    job: row.job.id,
                    title: name(&row.job),
                    text: String::new(),
                    scrolled: 0,
                });
            }
            None => {
                let last = self.report.jobs.len().saturating_sub(1);
                self.selected = self.selected.saturating_add_signed(rows_down(code)).min(last);
                return true;
            }
        }
        wakers.refresh.notify_one();
        true
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let area = frame.area();
        let size = TerminalSize { columns: area.width, rows: area.height.saturating_sub(1) };
        let (mut lines, keys) = match &mut self.log {
            Some(log) => (log.lines(size), "↑↓ scroll   End follow   Esc back"),
            None => (self.overview(size), "↑↓ select   Enter log   q quit"),
        };
        lines.resize(size.rows.into(), Line::default());
        lines.push(match &self.failure {
            Some(failure) => {
                Line::from(cut(&format!("not up to date: {failure}"), area.width.into())).red()
            }
            None => Line::from(keys).dim(),
        });
        frame.render_widget(Paragraph::new(lines), area);
    }

    fn overview(&self, size: TerminalSize) -> Vec<Line<'static>> {
        let Screen { above, jobs, job_rows, below } = Screen::new(&self.report, size);
        let first = (self.selected + 1).saturating_sub(job_rows).min(jobs.len());
        let marked = (job_rows > 0).then(|| above.len() + self.selected - first);
        let texts = above.iter().chain(jobs[first..].iter().take(job_rows)).chain(&below);
        let lines = texts.enumerate().map(|(row, text)| {
            let line = Line::from(cut(text, size.columns.into()));
            if Some(row) == marked { line.reversed() } else { line }
        });
        lines.collect()
    }
}

impl OpenLog {
    /// The title, and the rows of the log that are in view.
    fn lines(&mut self, size: TerminalSize) -> Vec<Line<'static>> {
        let height = usize::from(size.rows.saturating_sub(1));
        // A progress bar overwrites its line.
        let texts = self.text.lines().rev().map(|line| line.rsplit('\r').find(|it| !it.is_empty()));
        let rows = texts.flat_map(|text| rows_of(text.unwrap_or_default(), size.columns).rev());
        let rows = Vec::from_iter(rows.take(self.scrolled.saturating_add(height)));
        self.scrolled = self.scrolled.min(rows.len().saturating_sub(height));
        let title = Line::from(cut(&self.title, size.columns.into())).bold();
        [title]
            .into_iter()
            .chain(rows.into_iter().skip(self.scrolled).rev().map(Line::from))
            .collect()
    }
}

fn rows_of(line: &str, width: u16) -> impl DoubleEndedIterator<Item = String> + use<> {
    let line = cut(&without_colours(line).replace('\t', "    "), usize::MAX);
    let fits = line.len() <= width.into();
    if fits { vec![line] } else { wrapped(&line, width).map(|row| row.trim_end().into()).collect() }
        .into_iter()
}

/// Removes the sequences that set colours. Any other sequence is shown as text.
fn without_colours(line: &str) -> String {
    let mut parts = line.split("\u{1b}[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';').strip_prefix('m') {
            Some(rest) => plain += rest,
            None => plain += &format!("\u{1b}[{part}"),
        }
    }
    plain.replace('\u{1b}', "^[")
}

fn rows_down(code: KeyCode) -> isize {
    let steps = [
        (KeyCode::Up, -1),
        (KeyCode::Char('k'), -1),
        (KeyCode::Down, 1),
        (KeyCode::Char('j'), 1),
        (KeyCode::PageUp, -PAGE_ROWS),
        (KeyCode::PageDown, PAGE_ROWS),
        (KeyCode::Home, -isize::MAX),
        (KeyCode::End, isize::MAX),
    ];
    steps.iter().find(|(key, _)| *key == code).map_or(0, |(_, rows)| *rows)
}
