//! Lays out tables. On a narrow terminal, a table first loses its least useful columns. A long text
//! in the last column then moves below its row, and other texts wrap between words.

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, Color, ColumnConstraint, ContentArrangement, Table, Width};
use federation_client::documents::{CellStyle, Item, Listed};
use specs::unit::Timestamp;
use unicode_truncate::UnicodeTruncateStr;
use unicode_width::UnicodeWidthStr;

/// Spaces between two columns of a table.
const GAP: u16 = 2;
/// A longer text is wrapped before it displaces another column. A job's id has this length.
const WRAPPED_WIDTH: usize = 36;
/// A sentence is hard to read in a narrower column.
const SENTENCE_WIDTH_MIN: usize = 28;
const SHORTENED_WIDTH_MIN: usize = 10;
const INDENT: &str = "    ";

#[derive(Debug, Clone, Copy)]
pub(crate) struct TableStyle {
    pub has_headers: bool,
    pub is_coloured: bool,
    /// The table has only the columns that scripts know.
    pub is_piped: bool,
    /// None for no limit.
    pub width: Option<u16>,
}

#[derive(Debug, Clone, Copy)]
struct Column {
    header: &'static str,
    /// The position in a row of items.
    position: usize,
    /// The width of its longest text.
    full_width: usize,
    /// The width of its longest word.
    least_width: usize,
}

/// Every line ends with a newline.
pub(crate) fn render<T: Listed>(items: &[T], now: Timestamp, style: TableStyle) -> String {
    let mut rows: Vec<Vec<Item>> = items.iter().map(|item| item.row(now)).collect();
    let columns = T::HEADERS.iter().enumerate().map(|(at, header)| Column::of(header, at, &rows));
    let mut columns: Vec<Column> = columns.collect();
    columns.retain(|column| !style.is_piped || !T::TERMINAL_HEADERS.contains(&column.header));
    let Some(width) = style.width else { return lines(&columns, &rows, style).concat() };
    drop_optional(&mut columns, T::WIDE_HEADERS, width.into());
    for header in T::SHORTENED_HEADERS {
        shorten(&mut columns, &mut rows, header, width.into());
    }
    drop_further(&mut columns, width.into());
    let remarks = take_remarks(&columns, &mut rows, width.into());
    if remarks.is_empty() {
        return lines(&columns, &rows, style).concat();
    }
    let mut text = String::new();
    let header = style.has_headers.then(String::new);
    let lines = lines(&columns, &rows, TableStyle { width: None, ..style });
    for (line, remark) in lines.into_iter().zip(header.into_iter().chain(remarks)) {
        text += &line;
        text.extend(
            wrapped(&remark, width.saturating_sub(4)).map(|line| INDENT.to_owned() + &line),
        );
    }
    text
}

/// Aligns rows of plain text, whatever their width.
pub fn aligned<Row: IntoIterator<Item = String>>(rows: impl IntoIterator<Item = Row>) -> String {
    let mut table = borderless();
    table.force_no_tty();
    table.add_rows(rows.into_iter().map(Vec::from_iter));
    lines_of(table).concat()
}

/// The lines of a text that is wrapped between words; none for an empty text.
pub fn wrapped(text: &str, width: u16) -> impl Iterator<Item = String> + use<> {
    let mut table = borderless();
    table.force_no_tty().add_row([text]);
    table.set_width(width.saturating_add(GAP)).set_content_arrangement(ContentArrangement::Dynamic);
    if text.is_empty() { Vec::new() } else { lines_of(table) }.into_iter()
}

/// Cuts the middle out of a long name, because similar names tend to differ at their ends.
pub fn shortened_name(name: &str, width: usize) -> String {
    let width = width.max(SHORTENED_WIDTH_MIN);
    if name.width() <= width {
        return name.to_owned();
    }
    let start = name.unicode_truncate(width / 2).0;
    format!("{start}…{}", name.unicode_truncate_start((width - 1) / 2).0)
}

impl Column {
    fn of(header: &'static str, position: usize, rows: &[Vec<Item>]) -> Self {
        let texts = rows.iter().map(|row| row[position].text.as_str()).chain([header]);
        let full_width = texts.clone().map(UnicodeWidthStr::width).max().unwrap_or(0);
        let words = texts.flat_map(|text| text.split(' '));
        let least_width = words.map(UnicodeWidthStr::width).max().unwrap_or(0).min(WRAPPED_WIDTH);
        Self { header, position, full_width, least_width }
    }
}

fn total_width(columns: &[Column], width_of: impl Fn(&Column) -> usize) -> usize {
    columns.iter().map(width_of).sum::<usize>() + usize::from(GAP) * columns.len().saturating_sub(1)
}

/// The width of the table if all texts of its last column are below their rows.
fn width_without_remarks(columns: &[Column]) -> usize {
    let Some(last) = columns.last() else { return 0 };
    total_width(columns, |column| column.full_width) - last.full_width + last.header.width()
}

fn drop_optional(columns: &mut Vec<Column>, optional: &[&str], width: usize) {
    for header in optional {
        if total_width(columns, |column| column.full_width.min(WRAPPED_WIDTH)) > width {
            columns.retain(|column| column.header != *header);
        }
    }
}

fn shorten(columns: &mut [Column], rows: &mut [Vec<Item>], header: &str, width: usize) {
    let excess = width_without_remarks(columns).saturating_sub(width);
    let Some(column) = columns.iter_mut().find(|column| column.header == header) else { return };
    let kept = column.full_width.saturating_sub(excess);
    for item in rows.iter_mut().map(|row| &mut row[column.position]) {
        item.text = shortened_name(&item.text, kept);
    }
    *column = Column::of(column.header, column.position, rows);
}

/// Drops columns from the right until no word is split. The first two and the last one stay.
fn drop_further(columns: &mut Vec<Column>, width: usize) {
    while columns.len() > 3
        && total_width(columns, |column| column.least_width).min(width_without_remarks(columns))
            > width
    {
        columns.remove(columns.len() - 2);
    }
}

/// Takes from each row the last text, if it is too long for the little room that the other columns
/// leave. Returns nothing if the table is to be wrapped instead.
fn take_remarks(columns: &[Column], rows: &mut [Vec<Item>], width: usize) -> Vec<String> {
    let Some((last, others)) = columns.split_last() else { return Vec::new() };
    let room = width.saturating_sub(total_width(others, |it| it.full_width) + usize::from(GAP));
    if last.full_width <= room || !(last.header.width()..SENTENCE_WIDTH_MIN).contains(&room) {
        return Vec::new();
    }
    let texts = rows.iter_mut().map(|row| &mut row[last.position].text);
    texts
        .map(|text| if text.width() > room { std::mem::take(text) } else { String::new() })
        .collect()
}

fn lines(columns: &[Column], rows: &[Vec<Item>], style: TableStyle) -> Vec<String> {
    let mut table = borderless();
    if style.has_headers {
        table.set_header(columns.iter().map(|column| column.header));
    }
    for row in rows {
        table.add_row(Vec::from_iter(columns.iter().map(|column| cell(&row[column.position]))));
    }
    if let Some(width) = style.width {
        // The padding of the last column is trimmed.
        table.set_width(width.saturating_add(GAP));
        table.set_content_arrangement(ContentArrangement::Dynamic);
        if total_width(columns, |column| column.least_width) <= width.into() {
            table.set_constraints(columns.iter().map(keep_words_whole));
        }
    }
    if style.is_coloured {
        table.enforce_styling();
    } else {
        table.force_no_tty();
    }
    lines_of(table)
}

fn keep_words_whole(column: &Column) -> ColumnConstraint {
    let width = u16::try_from(column.least_width).unwrap_or(u16::MAX);
    ColumnConstraint::LowerBoundary(Width::Fixed(width.saturating_add(GAP)))
}

fn cell(item: &Item) -> Cell {
    let cell = Cell::new(&item.text);
    match item.cell_style {
        CellStyle::Plain => cell,
        CellStyle::Good => cell.fg(Color::Green),
        CellStyle::Busy => cell.fg(Color::Yellow),
        CellStyle::Bad => cell.fg(Color::Red),
    }
}

fn borderless() -> Table {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table
}

fn lines_of(mut table: Table) -> Vec<String> {
    for column in table.column_iter_mut() {
        column.set_padding((0, GAP));
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const PLAIN: TableStyle =
        TableStyle { has_headers: true, is_coloured: false, is_piped: false, width: None };

    struct Pet(&'static str, &'static str);

    impl Listed for Pet {
        const KIND: &'static str = "Pet";
        const HEADERS: &'static [&'static str] = &["NAME", "OWNER", "AGE", "NOTE"];
        const WIDE_HEADERS: &'static [&'static str] = &["AGE"];
        const TERMINAL_HEADERS: &'static [&'static str] = &["OWNER"];
        fn row(&self, _now: Timestamp) -> Vec<Item> {
            let age = Item::with(CellStyle::Good, 7);
            vec![Item::of(self.0), Item::of("ada"), age, Item::of(self.1)]
        }
        fn name(&self) -> String {
            self.0.into()
        }
        fn json(&self) -> Value {
            Value::Null
        }
    }

    fn table(pets: &[Pet], style: TableStyle) -> String {
        render(pets, Timestamp(0), style)
    }

    #[test]
    fn a_pipe_gets_its_columns_without_borders_or_control_characters() {
        let pets = [Pet("cat", "naps"), Pet("tortoise\u{1b}[2J", "")];
        let piped = TableStyle { is_piped: true, ..PLAIN };
        assert_eq!(
            table(&pets, piped),
            "NAME          AGE  NOTE\ncat           7    naps\ntortoise [2J  7\n"
        );
        assert_eq!(table(&pets, TableStyle { has_headers: false, ..piped }).lines().count(), 2);
        assert!(table(&pets, TableStyle { is_coloured: true, ..PLAIN }).contains("\u{1b}["));
    }

    #[test]
    fn a_long_last_text_moves_below_its_row() {
        let pets = [Pet("cat", "sleeps on the warm keyboard"), Pet("dog", "barks")];
        assert_eq!(
            table(&pets, TableStyle { width: Some(24), ..PLAIN }),
            "NAME  OWNER  NOTE\ncat   ada\n    sleeps on the warm\n    keyboard\ndog   ada    barks\n"
        );
    }

    #[test]
    fn no_line_exceeds_the_width_even_with_wide_characters() {
        let pets =
            [Pet("giant 海龟海龟 tortoise", "eats a little lettuce on every day of the week")];
        for width in 20..90 {
            let text = table(&pets, TableStyle { width: Some(width), ..PLAIN });
            assert!(text.lines().all(|line| line.width() <= width.into()), "{width}:\n{text}");
            assert!(text.contains("week"), "{width}:\n{text}");
        }
    }
}
