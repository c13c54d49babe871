//! Tables that the visitor can sort by any column and page through.

use std::cmp::Reverse;
use std::fmt::Display;
use std::ops::Range;

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_wire::printable::printable;

use crate::format;
use crate::page::{Badge, Markup, PageError, PageResult, Query, ROWS};

/// The contents of a cell. Cells are ordered by their number, and then by their text.
#[derive(Default, Template)]
#[template(path = "cell.html")]
pub(crate) struct Cell {
    number: Option<i64>,
    text: String,
    url: Option<String>,
    /// Shown in place of the text.
    markup: Option<Markup>,
    /// The filled fraction of a bar before the text.
    bar: Option<f64>,
    note: String,
}

impl HtmlSafe for Cell {}

impl Cell {
    pub(crate) fn text(text: impl Display) -> Self {
        Self { text: text.to_string(), ..Self::default() }
    }

    /// Creates a cell that is ordered by `number`, and shows its formatted value.
    pub(crate) fn formatted(number: Option<i64>, format: impl FnOnce(i64) -> String) -> Self {
        Self { number, text: number.map_or(format::NONE.to_owned(), format), ..Self::default() }
    }

    /// An id or index, without thousands separators.
    pub(crate) fn id(id: impl Into<i64>) -> Self {
        Self::formatted(Some(id.into()), |id| id.to_string())
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::optional(count.try_into().ok())
    }

    pub(crate) fn optional(number: Option<i64>) -> Self {
        Self::formatted(number, format::count)
    }

    pub(crate) fn bytes(size: Option<i64>) -> Self {
        Self::formatted(size, |size| format::bytes(Some(size)))
    }

    /// A bar and a percentage.
    pub(crate) fn fraction(fraction: Option<f64>) -> Self {
        let per_mille = fraction.map(|it| (it * 1e3) as i64);
        Self { bar: fraction, ..Self::formatted(per_mille, |it| format!("{}%", it.saturating_add(5) / 10)) }
    }

    /// A state. The worst comes first in ascending order.
    pub(crate) fn badge(badge: Badge) -> Self {
        Self { number: Some(badge.rank()), ..Self::text(&badge.label) }.shown_as(&badge)
    }

    /// Text that a client has chosen, and that may be empty.
    pub(crate) fn client_text(text: &str) -> Self {
        Self::text(printable(if text.is_empty() { format::NONE } else { text }))
    }

    pub(crate) fn topic(name: &str) -> Self {
        Self::text(name).linked("topic", "name", name)
    }

    /// Makes the text a link to `page` with one parameter.
    pub(crate) fn linked(self, page: &str, name: &str, value: impl Display) -> Self {
        self.with_url(format::url(page, name, value))
    }

    pub(crate) fn with_url(self, url: String) -> Self {
        Self { url: Some(url), ..self }
    }

    pub(crate) fn shown_as(self, template: &impl Template) -> Self {
        Self { markup: Some(Markup::of(template)), ..self }
    }

    pub(crate) fn with_note(self, note: impl Display) -> Self {
        Self { note: note.to_string(), ..self }
    }

    fn into_sort_key(self) -> (Option<i64>, String) {
        (self.number, self.text.to_lowercase())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Short text on one line.
    Text,
    /// Text of any length.
    Name,
    /// Aligned to the right, and sorted in descending order first.
    Number,
}

struct Column<'a, T> {
    /// Empty for a column of links, which cannot be sorted.
    label: &'static str,
    kind: Kind,
    cell: Box<dyn Fn(&T) -> Cell + 'a>,
}

impl<T> Column<'_, T> {
    /// Returns the column's name in URLs.
    fn key(&self) -> String {
        self.label.to_lowercase().replace(' ', "-")
    }

    fn class(&self) -> &'static str {
        match self.kind {
            Kind::Text => "text",
            Kind::Name => "name",
            Kind::Number => "number",
        }
    }
}

/// The definition of a table with rows of type `T`.
///
/// The parameter `sort` names a column, with a leading `-` for descending order, and `page` counts from 1.
pub(crate) struct Table<'a, T> {
    id: &'static str,
    query: &'a Query,
    /// The text of a table without rows.
    empty: &'a str,
    /// The start of the names of its parameters.
    prefix: String,
    rows_per_page: usize,
    columns: Vec<Column<'a, T>>,
    /// Set if the rows are already sorted. Tells by its name in URLs whether a column can be chosen.
    is_source_key: Option<fn(&str) -> bool>,
}

struct Header {
    label: &'static str,
    class: &'static str,
    /// `None` if the table cannot be sorted by the column.
    url: Option<String>,
    /// The value of `aria-sort`.
    order: Option<&'static str>,
}

#[derive(Template)]
#[template(path = "table.html")]
struct Rendered<'a> {
    id: &'static str,
    headers: Vec<Header>,
    rows: Vec<Vec<(&'static str, Cell)>>,
    empty: &'a str,
    pager: Markup,
}

impl<'a, T> Table<'a, T> {
    pub(crate) fn new(id: &'static str, query: &'a Query, empty: &'a str) -> Self {
        Self { id, query, empty, prefix: String::new(), rows_per_page: ROWS, columns: Vec::new(), is_source_key: None }
    }

    /// Gives the table parameters of its own, such as `members-page`, because the page has another.
    pub(crate) fn secondary(self) -> Self {
        Self { prefix: format!("{}-", self.id), ..self }
    }

    /// Keeps the order of the rows, because their source has sorted them by one of the columns that `is_key` accepts.
    pub(crate) fn sorted_by_source(self, is_key: fn(&str) -> bool) -> Self {
        Self { is_source_key: Some(is_key), ..self }
    }

    pub(crate) fn rows_per_page(self, rows_per_page: usize) -> Self {
        Self { rows_per_page, ..self }
    }

    pub(crate) fn text(self, label: &'static str, cell: impl Fn(&T) -> Cell + 'a) -> Self {
        self.column(label, Kind::Text, Box::new(cell))
    }

    pub(crate) fn name(self, label: &'static str, cell: impl Fn(&T) -> Cell + 'a) -> Self {
        self.column(label, Kind::Name, Box::new(cell))
    }

    pub(crate) fn number(self, label: &'static str, cell: impl Fn(&T) -> Cell + 'a) -> Self {
        self.column(label, Kind::Number, Box::new(cell))
    }

    fn column(mut self, label: &'static str, kind: Kind, cell: Box<dyn Fn(&T) -> Cell + 'a>) -> Self {
        self.columns.push(Column { label, kind, cell });
        self
    }

    pub(crate) fn render(&self, rows: &[T]) -> PageResult {
        let sort_parameter = format!("{}sort", self.prefix);
        let page_parameter = format!("{}page", self.prefix);
        let sort = self.query.text(&sort_parameter);
        let is_descending = sort.starts_with('-');
        let is_sorted_by = |column: &Column<'_, T>| !sort.is_empty() && column.key() == sort.trim_start_matches('-');

        let mut rows: Vec<_> = rows.iter().collect();
        match self.columns.iter().find(|column| self.is_source_key.is_none() && is_sorted_by(column)) {
            Some(column) if is_descending => rows.sort_by_cached_key(|row| Reverse((column.cell)(row).into_sort_key())),
            Some(column) => rows.sort_by_cached_key(|row| (column.cell)(row).into_sort_key()),
            None => {}
        }
        let (shown, pager) = self.query.paginate(&page_parameter, self.rows_per_page, rows.iter())?;

        let mut headers = Vec::new();
        for column in &self.columns {
            let is_sorted = is_sorted_by(column);
            let descends_next = if is_sorted { !is_descending } else { column.kind == Kind::Number };
            let next = format!("{}{}", if descends_next { "-" } else { "" }, column.key());
            let is_sortable = !column.label.is_empty() && self.is_source_key.is_none_or(|is_key| is_key(&column.key()));
            headers.push(Header {
                label: column.label,
                class: column.class(),
                url: is_sortable.then(|| self.query.with_all(&[(&sort_parameter, &next), (&page_parameter, "")])),
                order: is_sorted.then_some(if is_descending { "descending" } else { "ascending" }),
            });
        }

        let cells = |row: &T| self.columns.iter().map(|column| (column.class(), (column.cell)(row))).collect();
        let rows = shown.into_iter().map(|row| cells(row)).collect();
        Ok(Markup::of(&Rendered { id: self.id, headers, rows, empty: self.empty, pager }))
    }
}

/// Returns the rows, out of `count`, whose details the page's main table needs: those shown, or all if they are to be sorted.
pub(crate) fn needed_rows(query: &Query, count: usize) -> Result<Range<usize>, PageError> {
    if query.has("sort") {
        return Ok(0..count);
    }
    let (shown, _) = query.paginate("page", ROWS, 0..count)?;
    let first = shown.first().copied().unwrap_or(0);
    Ok(first..first + shown.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_rows_are_sorted_before_a_page_is_selected() {
        let render = |uri: &str| {
            let query = Query::parse(&uri.parse().unwrap());
            let table = Table::new("t", &query, "")
                .rows_per_page(2)
                .name("Name", |(name, _): &(&str, _)| Cell::text(name))
                .number("Log size", |(_, size)| Cell::bytes(*size));
            table.render(&[("B!", Some(900)), ("c!", None), ("a!", Some(2_000))]).unwrap().0
        };
        let names = |uri| render(uri).split('!').filter_map(|part| part.chars().last()).take(2).collect::<String>();
        assert_eq!(["/", "/?sort=other", "/?sort=name", "/?sort=-name"].map(names), ["Bc", "Bc", "aB", "cB"]);
        assert_eq!(["/?sort=log-size", "/?sort=-log-size"].map(names), ["cB", "aB"]);

        let html = render("/?sort=name&page=2");
        assert!(
            html.contains("c!") && html.contains("\"?sort=-name\"") && html.contains("\"?sort=-log-size\""),
            "{html}"
        );
    }
}
